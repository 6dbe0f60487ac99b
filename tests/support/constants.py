"""Changes constants in the processes of a switch, so that a test reaches a limit soon."""

from collections.abc import Mapping
from pathlib import Path


def environment_with(folder: Path, constants: Mapping[str, object]) -> dict[str, str]:
    """Return an environment for `up` in which each `MODULE.NAME` below `appswitch` has the given value."""
    lines = (
        f"import appswitch.{name.rpartition('.')[0]}\nappswitch.{name} = {value!r}\n"
        for name, value in constants.items()
    )
    (folder / "sitecustomize.py").write_text("".join(lines))
    return {"PYTHONPATH": str(folder)}
