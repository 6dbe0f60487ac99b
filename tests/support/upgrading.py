"""Installs a copy of this version, and upgrades a switch to it."""

import shutil
from pathlib import Path

import appswitch
from support.program import Program
from support.switch import Switch

OURS = Path(appswitch.__file__).parent
_COMMAND = "import sys; sys.path.insert(0, sys.argv.pop(1)); from appswitch.cli.main import main; sys.exit(main())"


def install(place: Path, version: str, **changes: str) -> Path:
    """A copy of AppSwitch that calls itself another version; `changes`: what is appended to modules of its switch."""
    shutil.copytree(OURS, place / "appswitch", ignore=shutil.ignore_patterns("*.pyc.*"))  # those are being written
    init = place / "appswitch" / "__init__.py"
    init.write_text(f"{init.read_text()}\n__version__ = {version!r}\n")
    for module, text in changes.items():
        file = place / "appswitch" / "switch" / f"{module}.py"
        file.write_text(f"{file.read_text()}\n{text}\n")
    place.chmod(0o755)
    return place


def up(switch: Switch, place: Path, *options: str) -> Program:
    """`appswitch up --upgrade` of the version there, to its end."""
    interpreter = str(Path(switch.command_line([])[0]).with_name("python"))
    line = [interpreter, "-P", "-c", _COMMAND, str(place), "up", "--upgrade", *options]
    program = switch.start(line, "upgrade", switch.mode.switch_owner, {"PYTHONDONTWRITEBYTECODE": "1"})
    program.wait()
    return program
