"""The dictionary with a maximum size."""

import pytest

from appswitch.util.limits.bounded_dict import BoundedDict


def test_a_new_key_evicts_the_oldest() -> None:
    closed: list[int] = []
    entries = BoundedDict[str, int](2, on_evict=closed.append)
    entries["a"] = 1
    entries["b"] = 2
    assert entries["a"] == 1  # a lookup does not renew an entry
    entries["c"] = 3
    assert entries == {"b": 2, "c": 3}
    assert closed == [1]


def test_a_new_key_can_evict_all() -> None:
    closed: list[int] = []
    entries = BoundedDict[str, int](2, evict_all=True, on_evict=closed.append)
    entries.update(a=1, b=2, c=3)
    assert entries == {"c": 3}
    assert closed == [1, 2]


@pytest.mark.parametrize("evict_all", [False, True])
def test_a_known_key_evicts_nothing(evict_all: bool) -> None:
    entries = BoundedDict[str, int](2, evict_all=evict_all, on_evict=lambda value: pytest.fail(f"evicted {value}"))
    entries.update(a=1, b=2)
    entries["a"] = 3
    assert entries.setdefault("b", 4) == 2
    assert entries == {"a": 3, "b": 2}


def test_every_way_to_add_keeps_the_limit() -> None:
    entries = BoundedDict[str, int](1)
    entries["a"] = 1
    assert entries.setdefault("b", 2) == 2
    assert entries == {"b": 2}
    entries.update({"c": 3})
    assert entries == {"c": 3}
    entries |= {"d": 4}
    assert entries == {"d": 4}


def test_lookups_are_those_of_dict() -> None:
    """The C core reads with PyDict calls, which would not see an override."""
    assert not {"__getitem__", "__contains__", "__missing__", "__len__", "get"} & vars(BoundedDict).keys()
