"""The numbers and counters that docs/reference/limits.md states are those of the source."""

import re

from appswitch.table.telemetry import counters
from support import bounds


def test_each_figure_equals_its_constant():
    listed = [(each.name, each.value) for each in bounds.listed()]
    assert listed
    assert listed == [(name, bounds.value_of(name)) for name, _ in listed]


def test_the_page_names_real_counters_and_all_those_of_evictions():
    named = set(re.findall(r"`([a-z]+_[a-z_]+)`\)", bounds.PAGE.read_text()))
    assert {name for name in counters.DESCRIPTIONS if "_evicted" in name} <= named <= counters.DESCRIPTIONS.keys()
