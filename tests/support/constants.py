"""Changes constants in the processes of a switch, so that a test reaches a limit soon."""

from collections.abc import Mapping
from pathlib import Path
from pkgutil import resolve_name


def environment_with(folder: Path, constants: Mapping[str, object]) -> dict[str, str]:
    """Return an environment for `up` in which each `MODULE.NAME` below `appswitch` has the given value."""
    for name in constants:
        resolve_name(f"appswitch.{name}")  # the switch would ignore a constant that has been moved or renamed
    lines = (
        f"import appswitch.{name.rpartition('.')[0]}\nappswitch.{name} = {value!r}\n"
        for name, value in constants.items()
    )
    (folder / "sitecustomize.py").write_text("".join(lines))
    return {"PYTHONPATH": str(folder)}
