"""Finds the bounds in the source, and reads those that docs/reference/limits.md lists.

A bound's name is its path below `appswitch`, such as `relay.udp.conntrack.MAX_FLOWS`, or `FILE:NAME` below native/.
"""

import dataclasses
import pkgutil
import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from appswitch.features.kernel import layout
from appswitch.gossip.settings import GossipLimits

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs/reference/limits.md"
_PACKAGE, _NATIVE = ROOT / "src/appswitch", ROOT / "native"
_BOUND_NAME = re.compile(r"(^|_)(MAX_|(LIMIT|SLOTS|CAPACITY|ENTRIES|RECORDS|BUCKETS|RING_SIZE)$)")
_TIMER_NAME = re.compile(r"TIME|TTL|INTERVAL|DELAY|SECONDS|PERIOD|IDLE")
_ARITHMETIC = re.compile(r"[\d.e <*+-]+")
_LONG_SECONDS = 300
_UNITS = {"": 1, "s": 1, "min": 60, "h": 3600, "days": 86400, "bits": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}


class Listed(NamedTuple):
    section: str
    name: str
    value: float


def listed() -> Iterator[Listed]:
    """Yield each figure of the page. A comment after it names its constant."""
    for section in PAGE.read_text().split("\n## ")[1:]:
        for before, name in re.findall(r"([^|>]*)<!-- (\S+) -->", section):
            [(number, unit)] = re.findall(r"(\d[\d,.]*) ?([A-Za-z]*)$", before)
            yield Listed(section.partition("\n")[0], name, float(number.replace(",", "")) * _UNITS[unit])


def value_of(name: str) -> float:
    if ":" in name:
        file, constant = name.split(":")
        return eval(re.findall(rf"\b{constant} = ([\d <]+)", (_NATIVE / file).read_text())[0])
    owner, _, key = name.rpartition(".")
    holder = pkgutil.resolve_name(f"appswitch.{owner}")
    if holder is layout.MAPS:
        return holder[key].max_entries
    value = getattr(holder() if holder is GossipLimits else holder, key)
    return len(value) if isinstance(value, range) else value


def in_python(source: str) -> Iterator[str]:
    """Yield a module's constants that are named like a limit, hold a long time, or give a container its size.

    A size that is a bare number is yielded too, so that it gets a name.
    """
    sizes = re.findall(r"(?:BoundedDict(?:\[.*?\])?\(\s*|maxlen=)(\w+)[,)]", source)
    yield from filter(str.isdigit, sizes)
    for line in re.findall(r"^[A-Z_][A-Z\d_, ]*(?:: [\w\[\]]+)? = .*", source, re.MULTILINE):
        targets, _, values = line.partition("#")[0].partition(" = ")
        for name, text in zip(targets.partition(":")[0].split(", "), values.split(", "), strict=False):
            value = eval(text) if re.match(r"\d", text) and _ARITHMETIC.fullmatch(text.replace("_", "")) else 0
            is_time = isinstance(value, float) or _TIMER_NAME.search(name)
            if _BOUND_NAME.search(name) or name in sizes or (is_time and value >= _LONG_SECONDS):
                yield name


def in_source() -> Iterator[str]:
    for path in _PACKAGE.rglob("*.py"):
        module = ".".join(path.relative_to(_PACKAGE).with_suffix("").parts)
        yield from (f"{module}.{name}" for name in in_python(path.read_text()))
    for path in _NATIVE.rglob("*.[ch]"):
        for name in re.findall(r"(?:#define |[{,]\s+)([A-Z_]+) (?:= )?\(?\d", path.read_text()):
            if _BOUND_NAME.search(name):
                yield f"{path.relative_to(_NATIVE)}:{name}"
    yield from (f"features.kernel.layout.MAPS.{name}" for name, spec in layout.MAPS.items() if spec.max_entries > 1)
    yield from (f"gossip.settings.GossipLimits.{field.name}" for field in dataclasses.fields(GossipLimits))
