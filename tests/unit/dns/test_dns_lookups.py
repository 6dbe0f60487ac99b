"""Which DNS queries make one failed lookup."""

import pytest

from appswitch.dns.lookups import IDLE_TIMEOUT, MAX_AGE, MAX_GROUPS, MAX_QUERIES, Lookups
from appswitch.dns.message import NXDOMAIN


@pytest.mark.parametrize(
    ("suffix", "queries", "failed"),
    [
        (".appswitch", "db.appswitch db.appswitch db.corp db.corp db db", ["db"]),
        (".appswitch", "db.appswitch db.corp +db.lab", []),
        (".appswitch", "db.appswitch db.corp +db", []),
        (".appswitch", "a.org a.org.appswitch a.org.corp", ["a.org"]),
        (".appswitch", "a.b +a.b.appswitch", []),
        (".appswitch", "www.typo.org +www.good.org www.other.org", ["www.other.org", "www.typo.org"]),
        (None, "db.prod.test.svc.local +db.prod.svc.local", []),
        (None, "db.test.svc.local db.svc.local db", ["db"]),
    ],
)
def test_search_domains_make_one_lookup(suffix: str | None, queries: str, failed: list[str]) -> None:
    lookups: Lookups[int] = Lookups()
    for word in queries.split():
        name = word.lstrip("+")
        lookups.on_response(1, name, lookups.on_query(1, name, suffix, 0), 0 if word != name else NXDOMAIN, 0)
        assert lookups.take_failures(0) == []
    assert [name for _, name, _ in lookups.take_failures(IDLE_TIMEOUT)] == failed
    assert not lookups.groups


def test_a_slow_answer_is_awaited() -> None:
    lookups: Lookups[int] = Lookups()
    lookups.on_response(1, "db.appswitch", lookups.on_query(1, "db.appswitch", ".appswitch", 0), NXDOMAIN, 0)
    slow = lookups.on_query(1, "db.corp", ".appswitch", 0)
    assert lookups.take_failures(MAX_AGE - 1) == []
    lookups.on_response(1, "db.corp", slow, 0, MAX_AGE - 1)
    assert lookups.take_failures(2 * MAX_AGE) == []


def test_retries_without_a_pause_are_reported() -> None:
    lookups: Lookups[int] = Lookups()
    for _ in range(MAX_QUERIES):
        assert lookups.take_failures(0) == []
        lookups.on_response(1, "db", lookups.on_query(1, "db", None, 0), NXDOMAIN, 0)
    assert lookups.take_failures(0) == [(1, "db", NXDOMAIN)]


def test_memory_is_bounded() -> None:
    lookups: Lookups[int] = Lookups()
    for number in range(2 * MAX_GROUPS):
        lookups.on_query(1, f"n{number}", None, 0)
    assert len(lookups.groups) == MAX_GROUPS
