"""Whom to ask for what is missing, and when."""

import math
import random

from appswitch.cluster.repair import (
    FETCH_DELAY,
    JOIN_DELAY,
    MAX_FETCH_DELAY,
    MAX_PEERS,
    MAX_WANTED,
    Repair,
    RepairRequest,
)
from appswitch.cluster.replica import Replica


def made(hosts: int) -> tuple[Replica, Repair]:
    """A host that knows so many members, and nothing of their rows."""
    replica = Replica("me", 1 << 32)
    names = [f"h{number}" for number in range(hosts)]
    for name in names:
        replica.alive(name)
    return replica, Repair(replica, random.Random(1), lambda: names)


def heard_of(replica: Replica, *hosts: str) -> None:
    for host in hosts:
        replica.on_broadcast(Replica(host, 7 << 32).head())


def test_changes_that_may_be_in_flight_are_not_fetched() -> None:
    replica, repair = made(3)
    heard_of(replica, "h1")
    repair.check(10.0)
    due = repair.due()
    assert 10.0 < due <= 10.0 + FETCH_DELAY
    author = Replica("h1", 7 << 32)
    author.change({b"k": b"v"})
    replica.merge(author.states())
    assert repair.tick(due) == []
    assert repair.due() == math.inf


def test_rows_are_fetched_from_their_author_then_from_others_with_backoff() -> None:
    replica, repair = made(3)
    heard_of(replica, "h1")
    repair.check(0.0)
    asked: list[RepairRequest] = []
    waits, now = [], 0.0
    for _ in range(40):
        waits.append(repair.due() - now)
        now = repair.due()
        [ask] = repair.tick(now)
        asked.append(ask)
    wanted = {"h1": bytes(16)}
    assert asked[0] == RepairRequest("h1", wanted)
    assert asked[2::2] == [RepairRequest("h1")] * 19, "it is told what is said of it"
    assert {ask.member for ask in asked[1::2]} == {"h0", "h1", "h2"}
    assert all(ask.wanted == wanted for ask in asked[1::2])
    assert max(waits) <= MAX_FETCH_DELAY
    assert waits[9] >= MAX_FETCH_DELAY / 2


def test_a_bulk_fetch_from_one_member_is_followed_by_a_few_from_authors() -> None:
    replica, repair = made(600)
    heard_of(replica, *(f"h{number}" for number in range(500)))
    repair.check(0.0)
    [ask] = repair.tick(repair.due())
    assert len(ask.wanted) == MAX_WANTED
    asks = repair.tick(repair.due())
    assert [list(ask.wanted) for ask in asks] == [[ask.member] for ask in asks]
    assert len(asks) == MAX_PEERS


def test_successful_fetches_continue_without_backoff() -> None:
    """Half of a large cluster comes back, and one member knows all of its rows."""
    replica, repair = made(2000)
    knowing = Replica("h1999", 1 << 32)
    for number in range(1500):
        author = Replica(f"h{number}", 7 << 32)
        author.change({b"k": b"v"})
        knowing.alive(f"h{number}")
        knowing.merge(author.states())
    replica.on_peer_versions(knowing.versions())
    now = 0.0
    repair.check(now)
    while replica.behind():
        now = repair.due()
        for ask in repair.tick(now):
            replica.merge(knowing.part(ask.wanted))
    assert now <= 2 * FETCH_DELAY * (1500 / MAX_WANTED + 1)


def test_a_new_member_that_sends_its_rows_is_not_asked() -> None:
    replica, repair = made(3)
    replica.alive("new")
    repair.joined("new", 5.0)
    due = repair.due()
    assert 5.0 < due <= 5.0 + JOIN_DELAY
    [told] = Replica("new", 7 << 32).change({b"k": b"v"}).broadcasts
    replica.on_broadcast(told)
    assert replica.rows("new") == {b"k": b"v"}, "its first change is all that it has"
    assert replica.behind() == []
    assert repair.tick(due) == []


def test_a_member_whose_rows_came_before_its_join_is_asked_only_when_it_returns_without_any() -> None:
    replica, repair = made(3)
    replica.on_broadcast(Replica("new", 7 << 32).change({b"k": b"v"}).broadcasts[0])
    replica.alive("new")
    repair.joined("new", 5.0)
    assert repair.tick(repair.due()) == []
    replica.gone("new")
    replica.alive("new")
    repair.joined("new", 9.0)
    assert repair.tick(repair.due()) == [RepairRequest("new")]


def test_only_a_few_of_many_rejoining_members_are_asked() -> None:
    _, repair = made(300)
    for number in range(200):
        repair.joined(f"h{number}", 5.0)
    repair.gone("h7")
    asks = repair.tick(repair.due())
    assert len(asks) == len({ask.member for ask in asks}) == MAX_PEERS
    assert asks == [RepairRequest(ask.member) for ask in asks]
    assert "h7" not in {ask.member for ask in asks}
    assert repair.due() == math.inf
    assert repair.tick(1e6) == []
