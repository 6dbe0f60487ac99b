"""Locates the compiled launcher (native/launcher/), and checks that its build matches this code.

The launcher handles the common cases of `appswitch run` in C. It is the interpreter of the `appswitch` script, whose
first line is `#!LAUNCHER PYTHON`. In a wheel's installation, `wheel_script.py` writes that line.
"""

import os
import zlib
from pathlib import Path

from appswitch import __version__
from appswitch.linux import features
from appswitch.linux.isolation import apparmor

NAME = "appswitch-launcher"
#: The directory that contains the package, and the path of a wheel's launcher in it.
SITE = Path(__file__).parents[2]
PACKAGED = f"appswitch/launch/bin/{NAME}"
#: The kernel reads at most this many bytes of a script's first line.
_MAX_LINE = 255
#: The launcher's sources, which exist only in a checkout.
SOURCES = Path(__file__).parents[3] / "native/launcher"
#: Increment the number when the launcher's requests or their replies change.
_BUILD_ID_PREFIX = f"{__version__}/7/"
#: Unlike pip's script, this does not import `re`, which would delay the start of a sandbox by a fifth.
_SCRIPT_BODY = """import sys

if {site!r} not in sys.path:  # the launcher passes -E, and for a sandbox -S
    sys.path.append({site!r})

from appswitch.__main__ import main

sys.exit(main())
"""


def build_id() -> str:
    """Return the required prefix of a launcher's build ID. In a checkout this is the whole ID, with a source hash."""
    if not (sources := sorted(SOURCES.glob("*.[ch]"))):
        return _BUILD_ID_PREFIX
    try:
        text = b"".join(path.read_bytes() for path in (*sources, SOURCES.parent / "container/confine.h"))
    except OSError:
        return f"{_BUILD_ID_PREFIX}unreadable"
    return f"{_BUILD_ID_PREFIX}{zlib.crc32(text):08x}"


def is_current(program: Path) -> bool:
    try:
        return build_id().encode() in program.read_bytes()
    except OSError:
        return False


def script_body(site: str) -> str:
    """Return the `appswitch` script after its first line. `site` is the directory that contains the package."""
    return _SCRIPT_BODY.format(site=site)


def python_of(script: Path) -> bytes:
    """Return the interpreter and its option from a script's first line, without any launcher. Raises OSError."""
    words = script.read_bytes().partition(b"\n")[0].removeprefix(b"#!")
    return words.partition(b" ")[2] if of_script(script) else words


def first_line(program: Path, python: bytes) -> bytes:
    """Return the line that makes `program` a script's interpreter. Raises ValueError if there can be none."""
    line, (executable, _, option) = b"#!%b %b" % (bytes(program), python), python.partition(b" ")
    has_space = len(bytes(program).split()) > 1 or b" " in option or option[:1] not in (b"", b"-")
    # Installers use /bin/sh for paths that are long or have spaces, and in environments that can be moved.
    if len(line) > _MAX_LINE or has_space or executable == b"/bin/sh":
        raise ValueError("the installation's path is too long for a script's first line, has a space, or is not fixed")
    return line + b"\n"


def replace_file(path: Path, text: bytes) -> None:
    """Replace a file atomically, and keep its mode. Raises OSError."""
    new = path.with_name(f".{path.name}.{os.getpid()}")
    try:
        with new.open("xb") as file:
            file.write(text)
            file.flush()
            os.fchmod(file.fileno(), path.stat().st_mode & 0o777)
            os.fsync(file.fileno())
        new.replace(path)
    finally:
        new.unlink(missing_ok=True)


def of_script(script: Path) -> Path | None:
    """Return the launcher that a script's first line names, or None."""
    try:
        with script.open("rb") as file:
            interpreter = Path(os.fsdecode(file.readline(4096).removeprefix(b"#!").partition(b" ")[0]))
    except OSError:
        return None
    return interpreter if interpreter.name == NAME else None


def installed() -> Path | None:
    return of_script(Path(apparmor.command_path()))


def why_not() -> str | None:
    """Return why the launcher is not used and how to fix that, or None if it is used."""
    if os.environ.get(features.ENVIRONMENT):
        return f"{features.ENVIRONMENT} is set"
    if (program := installed()) is not None:
        return None if is_current(program) else "it was built from other sources: run `make venv`"
    if not (SITE / PACKAGED).exists():
        return "it is not installed: install a C compiler (gcc, libc6-dev), then reinstall AppSwitch"
    script = Path(apparmor.command_path())
    try:
        first_line(SITE / PACKAGED, python_of(script))
    except (OSError, ValueError) as error:
        return f"{error}: install AppSwitch in another folder"
    return f"{script} does not use it yet: run `appswitch version` once as that file's owner, with write access"
