"""Locates the compiled launcher (native/launcher/), and checks that its build matches this code.

The launcher handles the common cases of `appswitch run` in C. It is the interpreter of the `appswitch` script, whose
first line is `#!LAUNCHER PYTHON`.
"""

from __future__ import annotations

import os
import zlib
from pathlib import Path

from appswitch import __version__
from appswitch.linux import features
from appswitch.linux.isolation import apparmor

NAME = "appswitch-launcher"
#: The launcher's sources, which exist only in a checkout.
SOURCES = Path(__file__).parents[3] / "native/launcher"
#: Increment the number when the launcher's requests or their replies change.
_BUILD_ID_PREFIX = f"{__version__}/3/"
#: Unlike pip's script, this does not import `re`, which would delay the start of a sandbox by a fifth.
_SCRIPT_BODY = """import sys

if sys.flags.no_site:  # as when the launcher starts a sandbox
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
    if (program := installed()) is None:
        return "it is not installed: it comes with the deb, the rpm, and `make venv` where there is a C compiler"
    return None if is_current(program) else "it was built from other sources: run `make venv`"
