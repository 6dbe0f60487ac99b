"""Finds the `appswitch` script that was installed with the package that this process has imported.

The script starts programs faster than `python -m appswitch` does, and only it gets AppSwitch's AppArmor profile.
"""

import os
import sys
from collections.abc import Iterable
from pathlib import Path

_NAME = "appswitch"


def find() -> str | None:
    """Return the path of this installation's script, or None if it has none."""
    script = in_search_path(sys.path)
    if script is None and sys.prefix != sys.base_prefix:  # as when PYTHONPATH names a checkout
        script = Path(sys.prefix, "bin", _NAME)
    return str(script) if script is not None and os.access(script, os.X_OK) else None


def in_search_path(search_path: Iterable[str]) -> Path | None:
    """Return where the script of the first AppSwitch in a search path for modules belongs, if it has such a place.

    Installers put packages into PREFIX/lib/PYTHON/site-packages, and scripts into PREFIX/bin. That prefix is not the
    interpreter's after `pip install --user`, and on Debian the deb's differs from pip's.
    """
    site = next((Path(entry).absolute() for entry in search_path if _has_package(Path(entry))), None)
    if site is None or not site.match("lib*/python*/*-packages"):
        return None
    script = site.parents[2] / "bin" / _NAME
    is_of_a_tool = os.path.islink(script) and os.path.exists(f"{os.path.dirname(script.resolve())}/../pyvenv.cfg")
    return None if is_of_a_tool else script  # pipx and uv link their own installations into ~/.local/bin


def _has_package(folder: Path) -> bool:
    """Return whether a folder has the package, or the metadata of an editable installation of it."""
    try:
        return (folder / _NAME / "__init__.py").exists() or any(folder.glob(f"{_NAME}-*.dist-info"))
    except OSError:
        return False
