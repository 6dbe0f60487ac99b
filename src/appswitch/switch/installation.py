"""Detects that the AppSwitch on disk is no longer the one that this process has loaded."""

from __future__ import annotations

import os
import sys

#: The directory that contains the `appswitch` package.
PATH = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))

_recorded: dict[str, tuple[int, int, int] | None] = {}


def record() -> None:
    """Record the files of the loaded modules. Forked processes inherit the record, and later calls do not change it."""
    if not _recorded:
        modules = [module for name, module in sys.modules.items() if name.partition(".")[0] == "appswitch"]
        _recorded.update({module.__file__: _fingerprint(module.__file__) for module in modules if module.__file__})


def has_changed() -> bool:
    return any(_fingerprint(path) != fingerprint for path, fingerprint in _recorded.items())


def _fingerprint(path: str) -> tuple[int, int, int] | None:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_mtime_ns
