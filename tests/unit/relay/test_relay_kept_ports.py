"""The ports that outlast a relay or a gateway. The test holds the supervisor's end of the channel."""

import os
import select
import socket
from contextlib import ExitStack, closing
from dataclasses import replace
from types import SimpleNamespace

import pytest

from appswitch.control.channel import codec, messages
from appswitch.gateway.stored_sockets import StoredSockets
from appswitch.linux.events.event_loop import EventLoop
from appswitch.model.address import LOOPBACK4
from appswitch.model.cluster.node import LocalNode
from appswitch.peer.header import window
from appswitch.peer.header.datagram import ANSWER
from appswitch.relay.dns.streams import DnsStreams
from appswitch.relay.other_hosts.peer_relays import PeerRelays, RemotePeer
from appswitch.relay.recovery import kept_sockets
from appswitch.relay.recovery.kept_sockets import KeptSockets
from appswitch.table.store import Table
from support.program import DEADLINE

NODE = LocalNode("a", "127.0.0.1", keys=(bytes(32),))


class Process:
    """The parts of a relay that hold ports, and a record of what they report."""

    def __init__(self, stack, table):
        self.control, self.supervisor = map(stack.enter_context, socket.socketpair(type=socket.SOCK_SEQPACKET))
        self.supervisor.setblocking(False)
        self.loop = stack.enter_context(closing(EventLoop()))
        self.kept = KeptSockets(self.loop, self.control)
        self.payloads = []
        self.published_epochs = []
        self.relays = PeerRelays(
            self.loop,
            table,
            SimpleNamespace(add=lambda *_: None),
            self.kept,
            lambda received, _: self.payloads.append(received.payload),
            lambda: self.published_epochs.append(self.relays.epoch),
        )
        stack.callback(self.relays.close)


@pytest.fixture
def new_process(tmp_path):
    with closing(Table(str(tmp_path / "table"))) as table, ExitStack() as stack:
        yield lambda: Process(stack, table)


@pytest.fixture
def bound():
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.bind(("127.0.0.1", 0))
        yield sock


def test_a_containers_port_is_bound_again_before_the_supervisor_has_closed_its_copy(new_process, bound):
    kept = new_process().kept
    host, port = bound.getsockname()
    assert kept.keep("key", bound.fileno())
    kept.close("key", bound, namespace_id=1)
    with socket.socket(type=socket.SOCK_DGRAM) as successor:
        with pytest.raises(OSError, match="in use"):
            kept.bind(successor, port, 2, host)
        kept.bind(successor, port, 1, host)
        assert successor.getsockname() == (host, port)
        assert not successor.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR)


def test_a_busy_supervisor_gets_no_socket_and_learns_of_a_closed_one_later(new_process, bound, monkeypatch):
    monkeypatch.setattr(kept_sockets, "_RETRY_INTERVAL", 0)
    process = new_process()
    assert process.kept.keep("first", bound.fileno())
    queued = 1
    poll = select.poll()
    poll.register(process.control, select.POLLOUT)
    while poll.poll(0):
        process.control.send(bytes(1000))
        queued += 1

    assert not process.kept.keep("second", bound.fileno())
    process.kept.forget("first")
    for _ in range(queued):
        process.supervisor.recv(1)
    process.loop.turn(0)
    message = codec.receive(process.supervisor)
    assert (type(message), message.key) == (messages.Forget, "first")


@pytest.mark.parametrize("address", ["127.0.0.1", "127.0.0.2"])
def test_a_relay_continues_an_epoch_only_at_the_same_address(new_process, address):
    old, new = new_process(), new_process()
    old.relays.join(NODE)
    kept = codec.receive(old.supervisor)
    new.kept.inherit(kept.key, kept.fds)
    new.relays.join(replace(NODE, address=address))
    assert new.relays.epoch
    assert (new.relays.epoch == old.relays.epoch) == (address == NODE.address)


def test_a_relay_without_a_free_port_announces_none(new_process, bound, caplog):
    relays, port = new_process().relays, bound.getsockname()[1]
    relays.join(replace(NODE, port_range=(port, port)))
    assert relays.endpoint is None
    assert "no port on 127.0.0.1" in caplog.text


@pytest.mark.security
def test_full_replay_windows_start_a_new_epoch(new_process, monkeypatch):
    monkeypatch.setattr(window, "MAX_SENDERS", 1)
    sender, receiver = new_process(), new_process()
    sender.relays.join(NODE)
    receiver.relays.join(NODE)
    peer = RemotePeer(*receiver.relays.endpoint, ANSWER, 0, LOOPBACK4, 1, LOOPBACK4, 2, ())
    for payload in (b"fills the windows", b"for the old epoch"):
        sender.relays.send(peer, payload)
        receiver.loop.turn(DEADLINE)
    assert receiver.payloads == [b"fills the windows"]
    assert receiver.published_epochs == [receiver.relays.epoch]


def test_a_gateway_stops_an_inherited_listener_that_it_does_not_need(new_process):
    stored = StoredSockets(new_process().control)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        stored.inherit("key", [os.dup(listener.fileno())])
        stored.close_unclaimed()
        assert not listener.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)


def test_a_killed_relays_unfinished_dns_socket_is_replaced(new_process, tmp_path_factory):
    folder = tmp_path_factory.mktemp("run")
    (folder / "dns.new").touch()
    with closing(DnsStreams(new_process().loop, str(folder / "dns"), pytest.fail)):
        assert os.listdir(folder) == ["dns"]


def test_a_dns_client_that_reads_no_answers_is_closed(new_process, tmp_path_factory):
    loop, path = new_process().loop, str(tmp_path_factory.mktemp("run") / "dns")
    client, served = socket.socketpair()
    with client, closing(DnsStreams(loop, path, lambda query, _program, _server, deliver: deliver(query))) as streams:
        streams.serve(served, 1, None)
        client.shutdown(socket.SHUT_RD)
        client.sendall((12).to_bytes(2) + bytes(12))
        loop.turn(0)
        assert served.fileno() < 0
