"""Lets Python programs fail over as nginx does, without a placeholder, so that a test can watch each step of that."""

from pathlib import Path

from .constants import environment_with


def environment(folder: Path, python: str) -> dict[str, str]:
    """Return an environment for `up` in which this interpreter counts as a tested program."""
    constants = {"_TESTED_EXECUTABLES": (Path(python).resolve().name,), "_HARMLESS_LIBRARY": ".*"}
    return environment_with(folder, {f"model.routing.client_kinds.{name}": value for name, value in constants.items()})
