"""Finds the object files of the kernel generator's BPF programs, and checks that they are this version's.

Programs of another version may well load, but they treat the maps differently and then misroute connections. So each
object contains a *mark*, which names the sources that it was built from.
"""

from __future__ import annotations

import errno
import zlib
from pathlib import Path

DIRECTORY = Path(__file__).with_name("bin")
#: A running switch of 0.3.0 whose files were replaced would load any *.o, and fail on the maps that it lacks.
SUFFIX = ".bpf"
#: The C sources. They exist only in a checkout.
SOURCES = Path(__file__).parents[3] / "native/bpf"


def mark() -> str:
    """Return the mark of the objects that are built from the present sources."""
    return f"sources-{zlib.crc32(b''.join(path.read_bytes() for path in sorted(SOURCES.glob('*.[ch]')))):08x}"


def read() -> list[bytes]:
    """Return the contents of the object files. Raises OSError if they are missing or outdated."""
    objects = [path.read_bytes() for path in DIRECTORY.glob(f"*{SUFFIX}")]
    if not objects:
        raise OSError(errno.ENOENT, "its BPF programs are not built: install a package of AppSwitch, or run `make bpf`")
    if (SOURCES / "shared.h").exists() and not all(mark().encode() in elf for elf in objects):
        raise OSError(errno.ESTALE, "its BPF programs were built from other sources: run `make bpf`")
    return objects
