"""What `appswitch allow` makes of a list."""

import pytest

from appswitch.model.options import allow_list
from appswitch.model.options.allow_list_changes import added, removed, still_allowed

pytestmark = pytest.mark.security


def test_added_entries_are_merged_within_the_limits():
    assert added("none", "a.test:1") == "a.test:1"
    assert added("a.test:1 b.test", "a.test:3 b.test:2 ::2") == "a.test:1,3 b.test ::2"
    full = " ".join(f"n{n}" for n in range(allow_list.MAX_ENTRIES))
    assert added(full, "n1") == full
    with pytest.raises(ValueError, match="at most 20,000 entries"):
        added(full, "more")


@pytest.mark.parametrize(
    ("current", "entries", "result"),
    [
        ("a.test:1,2 b.test", "a.test", "b.test"),
        ("a.test:1", "a.test:1", "none"),
        ("a.test:10-20,30", "a.test:12-13,20-30", "a.test:10-11,14-19"),
        ("a.test", "a.test:22", "a.test:1-21,23-65535"),
        ("*.test 10.0.0.0/8", "a.test 10.0.0.1", "*.test 10.0.0.0/8"),
    ],
)
def test_a_removal_takes_a_target_or_its_ports(current, entries, result):
    assert removed(current, entries) == result


def test_wider_entries_still_allow_what_was_removed():
    entries = "a.test:1-99 b.test:81 *.c.test 10.1.0.0/16 192.0.2.1 other"
    assert still_allowed("*.test:80 10.0.0.0/8", entries) == ["a.test:1-99", "*.c.test", "10.1.0.0/16"]
