"""Answers to queries, as far as they are decisions over values."""

from dataclasses import replace

from appswitch.model.address import pack
from appswitch.model.identity import Identity
from appswitch.model.options.exposure import LISTEN_WARNING_DELAY, Exposure
from appswitch.switch.published_ports import problem
from appswitch.switch.queries.connections import RealSockets, has_missing_socket, involved_programs, live_connections
from appswitch.switch.queries.queries import summed
from appswitch.switch.registry import ProgramEntry
from appswitch.table.connections.ends import EGRESS, TCP, UNIX, SocketRecord
from appswitch.trap.options import ProgramOptions


def end(cookie: int, program: int, kind: int, *, server: bool = False) -> SocketRecord:
    return SocketRecord(cookie, program, kind, 2, server, (pack("100.64.1.1"), 40000), (pack("2001:db8::1"), 80))


def test_only_existing_sockets_of_live_programs_are_listed() -> None:
    ends = [end(1, 1, UNIX), end(2, 1, UNIX), end(3, 2, TCP, server=True), end(4, 9, UNIX), end(5, 1, EGRESS)]
    live = {UNIX: {1, 4, 3}, TCP: {3}, EGRESS: {5}}
    rows = live_connections(ends, {1: "a", 2: "b"}, lambda kind: live[kind], RealSockets())
    assert [(row["program"], row["name"], row["side"], row["transport"]) for row in rows] == [
        (1, "a", "client", "unix"),
        (1, "a", "client", "egress"),
        (2, "b", "server", "tcp"),
    ]
    assert rows[0]["local"] == "100.64.1.1:40000"
    assert rows[0]["peer"] == "[2001:db8::1]:80"


def test_only_transports_in_use_are_queried() -> None:
    asked = []
    live_connections([end(1, 1, UNIX)], {1: "a"}, lambda kind: asked.append(kind) or set(), RealSockets())  # type: ignore[func-returns-value]
    assert asked == [UNIX]


def test_a_stop_searches_further_only_for_a_missing_socket_of_its_own_servers() -> None:
    served = end(7, 1, TCP, server=True)
    assert has_missing_socket([served], servers={1}, found={8})
    assert not has_missing_socket([served], servers={1}, found={7})
    assert not has_missing_socket([served], servers={2}, found={8})
    assert not has_missing_socket([replace(served, closed=True), end(7, 1, TCP)], servers={1}, found={8})


def test_only_namespaces_that_may_have_a_connection_are_listed() -> None:
    addresses = {1: "100.64.0.1", 2: "100.64.0.1", 3: "100.64.0.3", 4: "100.64.0.4"}
    identities = {number: Identity(None, pack(address), (), 0) for number, address in addresses.items()}
    assert involved_programs([end(1, 3, TCP), end(2, 4, UNIX), end(3, 9, TCP)], identities) == {3}

    # Only the server's record is left of a connection that its client has closed.
    served = end(1, 1, TCP, server=True)
    assert involved_programs([replace(served, peer=(pack("127.0.0.1"), 40000))], identities) == {1, 2}
    for source in (identities[3].source4, identities[3].source6):
        assert involved_programs([replace(served, peer=(source, 40000))], identities) == {1, 2, 3}


def test_counters_of_all_processes_are_added() -> None:
    total = summed([{"traps": 2, "denied": 1}, {"traps": 40}])
    assert total["traps"] == 42
    assert total["denied"] == 1
    assert total["strangers"] == 0


def test_an_unserved_published_port_is_reported_after_a_grace_period() -> None:
    identity = Identity("web", pack("100.64.1.1"), (), 0)
    options = ProgramOptions(expose=(Exposure("", 8098, 81),))
    entry = ProgramEntry(1, identity, options, ("web",), 1, attached=True, since=1000.0)
    assert "were not available" in (problem(entry, [], 1000.0) or "")
    entry.places = [("0.0.0.0", 8098, 81)]
    assert problem(entry, [], 1000.0 + LISTEN_WARNING_DELAY - 1) is None
    assert "port 8098 of the host" in (problem(entry, [], 1000.0 + LISTEN_WARNING_DELAY) or "")
