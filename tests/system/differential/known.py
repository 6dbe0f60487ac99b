"""Reads known.toml, the table of known differences from native sockets, for the tests and the manual's appendix.

The player of random programs never reads the table. It is told the names of the differences to leave out, so its folder
can be copied alone to where it runs.
"""

import tomllib
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

TABLE = Path(__file__).with_suffix(".toml")


@dataclass(frozen=True)
class KnownDifference:
    """One difference. The head of the table explains the fields."""

    name: str
    symptom: str
    remedy: str = ""
    common: str = ""
    lanes: Sequence[str] = ()
    scenes: Sequence[str] = ()


@dataclass(frozen=True)
class Topic:
    """The differences that apply in the same place, which `scope` describes."""

    title: str
    scope: str
    differences: Sequence[KnownDifference]


def _read_topics() -> list[Topic]:
    topics = []
    for table in tomllib.loads(TABLE.read_text(encoding="utf-8")).values():
        title, scope = table.pop("title"), table.pop("scope")
        topics.append(Topic(title, scope, [KnownDifference(name, **keys) for name, keys in table.items()]))
    return topics


TOPICS = _read_topics()
DIFFERENCES = [difference for topic in TOPICS for difference in topic.differences]

LANES = {difference.name: difference.lanes for difference in DIFFERENCES if difference.lanes}
"""The differences that random programs leave out, natively too, each with the transports that have it."""

SCENES = {scene for difference in DIFFERENCES for scene in difference.scenes}
"""The scenes that show a difference."""


def for_lane(lane: str) -> list[str]:
    """Return the names of the differences that random programs leave out over this transport."""
    return [name for name, lanes in LANES.items() if lane in lanes]
