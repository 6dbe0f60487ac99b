"""Loads the compiled core, an optional C extension (native/core/) for the worker and the relay, or says why not."""

import functools
import importlib
import sys
import zlib
from pathlib import Path
from types import ModuleType

from appswitch.linux import features

MODULE = "appswitch.trap._core"
#: The core's C sources. They exist only in a checkout.
SOURCES = Path(__file__).parents[3] / "native/core"
#: Such a Python lacks the stable ABI that the core is written for.
IS_FREE_THREADED = "t" in sys.abiflags
NOT_BUILT = "it was not built: install a C compiler and Python's headers (gcc, python3-dev), then reinstall AppSwitch"
_CANNOT_LOAD = "it cannot be loaded ({}): reinstall AppSwitch"


def checksum() -> int:
    """Return a checksum of the core's sources. A core depends on the worker's objects, so it fits only one version."""
    return zlib.crc32(b"".join(path.read_bytes() for path in sorted(SOURCES.rglob("*.[ch]"))))


@functools.cache
def unavailable_reason() -> str | None:
    """Return None if the core is loaded and fits the worker's classes, and otherwise the reason and the remedy."""
    if (reason := load()) is not None:
        return reason
    try:
        importlib.import_module(MODULE).verify()
    except ImportError as error:
        return _CANNOT_LOAD.format(error)
    return None


def load() -> str | None:
    """Load the core, but not the worker. Return None if that works, and otherwise the reason and the remedy."""
    if features.left_out(features.CORE):
        return f"{features.ENVIRONMENT} names {features.CORE}"
    if IS_FREE_THREADED:
        return "it does not support a free-threaded Python: reinstall AppSwitch with an ordinary one"
    try:
        built_from = importlib.import_module(MODULE).SOURCES
        if (SOURCES / "names.h").exists() and built_from != checksum():
            return "its sources have changed since it was built: run `make venv`"
    except ModuleNotFoundError:
        return NOT_BUILT
    except (ImportError, OSError) as error:
        return _CANNOT_LOAD.format(error)
    return None


def for_relay() -> ModuleType | None:
    """Return the core if the relay is to use it."""
    if features.left_out(features.UDP_CORE) or features.left_out(features.UDP_BATCHES) or unavailable_reason():
        return None
    return importlib.import_module(MODULE)


def document() -> dict[str, object]:
    return {"compiled": unavailable_reason() is None, "reason": unavailable_reason()}


def describe(reason: str | None) -> str:
    """Format a result of `unavailable_reason` for display."""
    return "compiled" if reason is None else f"Python, without the compiled one, because {reason}"
