"""Keeps costly builds in build/tests, so that the processes of a run, and later runs, share them."""

import fcntl
import shutil
from collections.abc import Callable
from pathlib import Path

_FOLDER = Path(__file__).parents[2] / "build" / "tests"


def cached(key: str, build: Callable[[Path], object]) -> Path:
    """Return a folder that `build` has filled. `key` must change whenever the result would. Do not modify it."""
    _FOLDER.mkdir(parents=True, exist_ok=True)
    done, unfinished = _FOLDER / key, _FOLDER / f"{key}.new"
    with (_FOLDER / f"{key}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not done.exists():
            shutil.rmtree(unfinished, ignore_errors=True)
            unfinished.mkdir()
            build(unfinished)
            unfinished.rename(done)
    return done
