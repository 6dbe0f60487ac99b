"""The table of conversations, without clock or sockets."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from appswitch.relay.udp.conntrack import FlowTable, capacity


def flows(most: int = 8, **more: Any) -> tuple[FlowTable, list[object]]:
    ended: list[object] = []
    return FlowTable(ended.append, max_per_owner=most, **more), ended


def joined(table: FlowTable, client: str, server: str, number: int, now: float) -> None:
    flow = table.create(client, now)
    table.add_hop(flow, client, b"there%d" % number, server)
    table.add_reply_hop(flow, server, b"back%d" % number, client)


def test_silence_ends_no_conversation() -> None:
    table, ended = flows()
    joined(table, "a", "b", 1, 0.0)
    for owner, key, to in (("a", b"there1", "b"), ("b", b"back1", "a")):
        hop = table.find(owner, key, 1e9)
        assert hop is not None
        assert hop.to == to
    assert ended == []


def test_closed_conversations_are_evicted_first_then_the_longest_idle() -> None:
    closed: set[bytes] = set()
    table, _ = flows(most=16, is_open=lambda owner, key: key not in closed)
    for number in range(18):
        joined(table, "a", "b", number, float(number))
    assert table.find("a", b"there0", 18.0) is not None  # not silent any more
    closed.add(b"there9")
    joined(table, "a", "b", 18, 18.0)
    # Two exceed the limit: the closed one, and the one that has been silent longest.
    assert set(table.hops("a")) == {b"there%d" % number for number in range(19)} - closed - {b"there1"}


def test_the_total_limit_evicts_from_the_busiest_program() -> None:
    table, _ = flows(most=100, max_total=20)
    joined(table, "modest", "b", 0, 0.0)
    for number in range(1, 60):
        joined(table, "busy", "b", number, float(number))
        assert len(table) <= capacity(20)
    assert table.find("modest", b"there0", 60.0) is not None


@pytest.mark.security
def test_an_answer_from_another_port_matches_only_the_asking_client() -> None:
    table, _ = flows()
    flow = table.create("client", 0.0)
    table.add_hop(flow, "client", b"toward" + bytes([0, 9, 0, 69]), "server")
    asked = table.add_hop(flow, "server", b"back" + bytes([0, 69, 0, 9]), "client", any_port=True)
    assert table.find_any_port("server", b"back" + bytes([1, 1, 0, 9])) is asked
    assert table.find_any_port("server", b"back" + bytes([1, 1, 0, 8])) is None
    assert table.find_any_port("client", b"toward" + bytes([0, 8, 0, 69])) is None
    assert table.find_any_port("other", b"back" + bytes([1, 1, 0, 9])) is None
    table.drop(flow)
    assert table.find_any_port("server", b"back" + bytes([1, 1, 0, 9])) is None


def test_keys_are_scoped_to_their_program() -> None:
    table, _ = flows()
    joined(table, "a", "b", 1, 0.0)
    assert table.find("c", b"there1", 1.0) is None


def test_removing_a_program_removes_its_conversations() -> None:
    table, _ = flows()
    joined(table, "a", "b", 1, 0.0)
    joined(table, "a", "c", 2, 0.0)
    joined(table, "b", "a", 3, 0.0)
    table.remove_owner("b")
    assert table.find("a", b"there1", 1.0) is None
    assert table.find("a", b"back3", 1.0) is None
    assert table.find("a", b"there2", 1.0) is not None
    assert len(table) == 1


def test_a_replaced_conversation_is_removed_completely() -> None:
    table, ended = flows()
    joined(table, "a", "b", 1, 0.0)
    flow = table.create("a", 1.0)
    table.add_hop(flow, "a", b"there1", "c")
    assert sorted(ended) == ["a", "b"]  # type: ignore[type-var]
    assert len(table) == 1
    assert not table.hops("b")


def test_closing_a_port_ends_its_conversations() -> None:
    table, _ = flows()
    for port in (80, 81):
        flow = table.create("client", 0.0)
        table.add_hop(flow, "client", b"x%d" % port, "server")
        table.add_hop(flow, "server", b"addresses" + port.to_bytes(2, "big") + b"\x99\x99", "client")
    table.port_closed("server", 80)
    assert table.find("client", b"x80", 1.0) is None
    assert table.find("client", b"x81", 1.0) is not None


def test_a_temporary_entry_expires_despite_lookups() -> None:
    table, _ = flows()
    table.add_hop(table.create("a", 0.0, 1.0), "a", b"key", "no")
    assert table.find("a", b"key", 0.9) is not None
    assert table.find("a", b"key", 1.1) is None


@given(st.lists(st.tuples(st.sampled_from("ab"), st.integers(0, 40)), max_size=200))
def test_the_table_is_bounded_and_leaks_no_entries(steps: list[tuple[str, int]]) -> None:
    table, _ = flows(most=8)
    for now, (client, number) in enumerate(steps):
        if table.find(client, b"there%d" % number, float(now)) is None:
            joined(table, client, "server-of-" + client, number, float(now))
        # The one that was begun just now is there, and with each way there its way back.
        assert table.find(client, b"there%d" % number, float(now)) is not None
        for owner in ("a", "b"):
            there, back = table.hops(owner), table.hops("server-of-" + owner)
            assert len(there) <= capacity(8)
            assert {key[5:] for key in there} == {key[4:] for key in back}
    for owner in ("a", "b"):
        table.remove_owner(owner)
        assert not table.hops("server-of-" + owner)
    assert len(table) == 0


@pytest.mark.parametrize("is_open", [True, False])
def test_only_open_sockets_let_a_program_have_thousands_of_flows(is_open: bool) -> None:
    flows = FlowTable(lambda _: None, is_open=lambda *_: is_open)
    for number in range(5000):
        flows.add_hop(flows.create(1, 0.0), 1, number.to_bytes(12), None)
    assert len(flows) == 5000 if is_open else len(flows) < 1200
