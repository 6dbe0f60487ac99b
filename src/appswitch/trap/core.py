"""The compiled core (native/): whether this installation has one that workers can use, and why not."""

from __future__ import annotations

import functools
import importlib
import zlib
from pathlib import Path

from appswitch.linux import features

MODULE = "appswitch.trap._core"
#: In a checkout.
SOURCES = Path(__file__).parents[3] / "native"


def checksum() -> int:
    """Of the core's sources. A core knows the worker's objects as they were then, and fits no other version."""
    return zlib.crc32(b"".join(path.read_bytes() for path in sorted(SOURCES.glob("*.[ch]"))))


@functools.cache
def why_not() -> str | None:
    """Why Python answers all calls, and what to do about it; None when the core is loaded."""
    if features.left_out(features.CORE):
        return f"{features.ENVIRONMENT} names {features.CORE}"
    try:
        built_from = importlib.import_module(MODULE).SOURCES
        if (SOURCES / "core.h").exists() and built_from != checksum():
            return "its sources have changed since it was built: run `make venv`"
    except ModuleNotFoundError:
        return (
            "it was not built: install a C compiler and Python's headers (gcc, python3-dev), then reinstall AppSwitch"
        )
    except (ImportError, OSError) as error:
        return f"it cannot be loaded ({error}): reinstall AppSwitch"
    return None


def document() -> dict[str, object]:
    """For JSON."""
    return {"compiled": why_not() is None, "reason": why_not()}


def in_words(reason: str | None) -> str:
    """For people, from what `why_not` said."""
    return "compiled" if reason is None else f"Python, without the compiled one, because {reason}"
