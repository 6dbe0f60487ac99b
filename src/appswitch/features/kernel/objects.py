"""Finds the object files of the kernel generator's BPF programs, and checks that they are this version's.

Programs of another version may well load, but they treat the maps differently and then misroute connections. So each
object contains a *mark*, which names the sources that it was built from.
"""

import errno
import zlib
from pathlib import Path

from appswitch.util.installation import pinning

DIRECTORY = Path(__file__).with_name("bin")
SUFFIX = ".bpf"
#: The C sources. They exist only in a checkout.
SOURCES = Path(__file__).parents[4] / "native/bpf"
#: A running switch keeps the files that it found at its start.
_UPGRADE_HINT = ", then `appswitch up --upgrade`"


def mark() -> str:
    """Return the mark of the objects that are built from the present sources."""
    return f"sources-{zlib.crc32(b''.join(pinning.read_data(SOURCES, '*.[ch]'))):08x}"


def read() -> list[bytes]:
    """Return the contents of the object files. Raises OSError if they are missing or outdated."""
    objects = pinning.read_data(DIRECTORY, f"*{SUFFIX}")
    if not objects:
        remedy = f"install a package of AppSwitch, or run `make bpf`{_UPGRADE_HINT}"
        raise OSError(errno.ENOENT, f"its BPF programs are not built: {remedy}")
    if pinning.read_data(SOURCES, "shared.h") and not all(mark().encode() in elf for elf in objects):
        raise OSError(errno.ESTALE, f"its BPF programs were built from other sources: run `make bpf`{_UPGRADE_HINT}")
    return objects
