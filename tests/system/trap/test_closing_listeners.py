"""Cases of a closing listener that no program can bring about on demand."""

import socket
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from appswitch.model.address import ANY4, LOOPBACK4, pack
from appswitch.model.routing.results import Reach
from appswitch.model.service import Service
from appswitch.peer import handoff
from appswitch.switch.supervisor.listeners import listener_sockets, takeover
from appswitch.table.connections.ends import REMOTE, UNIX
from appswitch.trap.calls import instances
from appswitch.trap.inbound import lingering, successors

WEB = pack("100.64.1.2")
OLD = Service(WEB, 80, 1, 1, "web", (), ANY4, False, "old", ("", 0), "round-robin", "auto", 1.0, 0, 1)
NEW = replace(OLD, instance=2, program=2, listener="new")


def test_a_listener_closes_while_a_connect_holds_a_place_in_its_queue(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    worker = SimpleNamespace(
        listeners=SimpleNamespace(refused=lambda row: None),
        decide=lambda *_: Reach([OLD, replace(NEW, transport="tcp", listener="other"), NEW], WEB, WEB, None, []),
        balancer=SimpleNamespace(order=lambda reach, _: reach.instances),
    )
    with socket.socket(socket.AF_UNIX) as old, socket.socket(socket.AF_UNIX) as new, socket.socket() as end:
        for sock, row in ((old, OLD), (new, NEW)):
            sock.bind(row.listener)
            sock.listen()
        carrier = handoff.open_carrier(OLD.listener)
        old.close()
        client = SimpleNamespace(options=SimpleNamespace(transport="unix"))
        note = handoff.ConnectionAddresses(UNIX, WEB, 1, WEB, 80)
        instances._by_carrier(worker, client, OLD, carrier, end.fileno(), note)
        carrier.close()
        assert handoff.poll_now(new.fileno())


@pytest.mark.parametrize("private", [False, True])
@pytest.mark.security
def test_a_private_loopback_gets_no_connection_of_another_program(private):
    namespaces = SimpleNamespace(under=lambda _: [SimpleNamespace(private=private)], owns=lambda _, row: row is NEW)
    worker = SimpleNamespace(table=SimpleNamespace(engine_namespaces=namespaces))
    closed = SimpleNamespace(row=OLD, program=1)
    assert (
        successors._is_reachable(worker, closed, NEW, handoff.ConnectionAddresses(REMOTE, LOOPBACK4, 1, LOOPBACK4, 80))
        != private
    )


def test_ports_linger_in_limited_numbers_and_for_a_limited_time(monkeypatch):
    monkeypatch.setattr(lingering, "Timer", lambda *_: SimpleNamespace(start=lambda _: None))
    table, closed = SimpleNamespace(lookup=lambda *_: ([NEW], True), version=lambda: 1), []
    ports = lingering.LingeringPorts(table, MagicMock())
    for number in range(lingering.MAX_PORTS + 1):
        ports.add(OLD, number, lambda number=number: closed.append(number))
    ports.close_unneeded()
    assert closed == [0]
    monkeypatch.setattr(lingering, "time", SimpleNamespace(monotonic=lambda: float("inf")))
    ports.close_unneeded()
    assert closed == list(range(lingering.MAX_PORTS + 1))


def test_a_successor_that_becomes_a_daemon_during_the_search_is_found(monkeypatch):
    """Otherwise the listener would be an orphan, and refuse clients until the next search."""
    found, orphanage = iter([[], ["the daemon"]]), MagicMock()
    monkeypatch.setattr(listener_sockets, "inodes", lambda *_: {OLD.cookie: 7})
    monkeypatch.setattr(listener_sockets, "holders", lambda inodes, _: {inode: next(found) for inode in inodes})
    supervisor = takeover.Takeovers(
        MagicMock(),
        MagicMock(),
        orphanage,
        listener_sockets.KernelListenerHooks(),
        SimpleNamespace(is_run_dir_lost=False),
    )
    supervisor._table = lambda: nullcontext(SimpleNamespace(services=lambda *_: [OLD]))
    supervisor._settle = lambda row, holders, *_: bool(holders)
    supervisor.on_exit([MagicMock()])
    orphanage.add.assert_not_called()


def test_a_daemon_gets_the_listener_while_its_parent_is_exiting(monkeypatch):
    monkeypatch.setattr(takeover, "_choose", lambda row, holders, table: next(iter(holders), None))
    monkeypatch.setattr(takeover.published_ports, "has_exited", lambda _: False)
    parent, daemon, give = MagicMock(), MagicMock(), MagicMock(side_effect=[ProcessLookupError, None])
    assert takeover.Takeovers._settle(None, OLD, [parent, daemon], None, give)
    give.assert_called_with(OLD, daemon)
