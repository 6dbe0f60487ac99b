"""The situations, and what is declared and recorded about one program in one of them."""

from collections.abc import Callable
from dataclasses import dataclass

from ..lanes import NATIVE, ONE_HOST, TWO_HOSTS
from ..scene import Scene

THREE_HOSTS = "three hosts"


@dataclass(frozen=True)
class Situation:
    """What a program meets. `behaviour` is that of `src/server.py`, and `runs` counts for each lane."""

    name: str
    behaviour: str
    runs: int
    lanes: tuple[str, ...] = (NATIVE, ONE_HOST, TWO_HOSTS)


SLOW_RECEIVER = Situation("slow receiver", "download", 2)
QUICK_REFUSAL = Situation("quick refusal", "full", 20)
UPLOAD = Situation("413 during upload", "too-large", 20)
REFUSING_INSTANCE = Situation("refusing instance", "page", 3, (NATIVE, THREE_HOSTS))
SILENT_INSTANCE = Situation("silent instance", "page", 2, (NATIVE, THREE_HOSTS))
SIGNALS = Situation("signals", "page", 15)
SITUATIONS = (SLOW_RECEIVER, SILENT_INSTANCE, REFUSING_INSTANCE, QUICK_REFUSAL, UPLOAD, SIGNALS)

Run = Callable[[Scene], str]
"""Runs a program once. Returns why it failed, or "" if it passed."""


@dataclass(frozen=True)
class Trial:
    """One program in one situation. The first package tells the version, and `build` is a command that compiles it."""

    program: str
    packages: tuple[str, ...]
    situation: Situation
    run: Run
    build: str = ""


@dataclass(frozen=True)
class Outcome:
    """What came of a trial in one lane. `failures` has the reason of each failed run."""

    trial: Trial
    lane: str
    runs: int
    failures: tuple[str, ...]
