"""Reads the bounds that docs/reference/limits.md lists, and their values in the source.

A bound's name is its path below `appswitch`, such as `relay.udp.conntrack.MAX_FLOWS`.
"""

import pkgutil
import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from appswitch.cluster.gossip.settings import GossipLimits
from appswitch.features.kernel import layout

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs/reference/limits.md"
_UNITS = {"": 1, "s": 1, "min": 60, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}


class Listed(NamedTuple):
    name: str
    value: float


def listed() -> Iterator[Listed]:
    """Yield each figure of the page. A comment after it names its constant."""
    for before, name in re.findall(r"([^|>]*)<!-- (\S+) -->", PAGE.read_text()):
        [(number, unit)] = re.findall(r"(\d[\d,.]*) ?([A-Za-z]*)$", before)
        yield Listed(name, float(number.replace(",", "")) * _UNITS[unit])


def value_of(name: str) -> float:
    owner, _, key = name.rpartition(".")
    holder = pkgutil.resolve_name(f"appswitch.{owner}")
    if holder is layout.MAPS:
        return holder[key].max_entries
    value = getattr(holder() if holder is GossipLimits else holder, key)
    return len(value) if isinstance(value, range) else value
