"""docs/reference/limits.md lists every bound of the source, with its true value."""

import re
import tomllib
from fnmatch import fnmatchcase
from itertools import chain
from pathlib import Path

from appswitch.table.telemetry import counters
from support import bounds

OTHERS = Path(__file__).with_name("other_constants.toml")


def test_each_figure_equals_its_constant():
    listed = [(each.name, each.value) for each in bounds.listed()]
    assert listed == [(name, bounds.value_of(name)) for name, _ in listed]


def test_each_bound_is_listed():
    patterns = list(chain.from_iterable(tomllib.loads(OTHERS.read_text()).values()))
    names = set(bounds.in_source()) - {each.name for each in bounds.listed()}
    unlisted = [name for name in names if not any(fnmatchcase(name.replace("._", "."), each) for each in patterns)]
    assert not unlisted, f"add {sorted(unlisted)} to {bounds.PAGE.name}, or with the reason to {OTHERS.name}"


def test_the_page_names_real_counters_and_all_those_of_evictions():
    named = set(re.findall(r"`([a-z]+_[a-z_]+)`\)", bounds.PAGE.read_text()))
    assert {name for name in counters.DESCRIPTIONS if "_evicted" in name} <= named <= counters.DESCRIPTIONS.keys()


def test_new_bounds_are_noticed():
    lines = [
        "_MAX_PEERS, PORT = 1 << 10, 7942",
        "_FORGET_AFTER, _RETRY_AFTER = 24 * 3600.0, 1.0",
        "_KEPT = 16",
        "recent = BoundedDict[tuple[int, str], list[int]](_KEPT)",
        "latest = deque(maxlen=50)",
    ]
    assert set(bounds.in_python("\n".join(lines))) == {"_MAX_PEERS", "_FORGET_AFTER", "_KEPT", "50"}
