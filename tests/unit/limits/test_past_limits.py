"""Takes tables and counters past their limits. Most others are tested with their owners."""

import errno
import itertools
import mmap
import os
import socket
from unittest.mock import MagicMock, Mock

import pytest

from appswitch.features.containers.relay import loopback_clients
from appswitch.linux.arch import NR
from appswitch.linux.isolation.landlock import ACCESS_NET_CONNECT_TCP
from appswitch.model.address import ANY, pack
from appswitch.model.service import listener_path
from appswitch.peer.header.datagram import NOBODY
from appswitch.relay import dont_fragment
from appswitch.relay.dns import filtering
from appswitch.relay.other_hosts import returned_datagrams
from appswitch.relay.packets import packets
from appswitch.relay.ping import forwarding
from appswitch.relay.recovery import open_queries
from appswitch.table.connections import option_sets
from appswitch.table.telemetry import history
from appswitch.trap import events, program
from appswitch.trap.addresses import source_ports
from appswitch.trap.answering import table_waiters
from appswitch.trap.calls import landlock
from appswitch.trap.listeners.listeners import Listeners
from appswitch.trap.other_hosts import relay_client
from appswitch.trap.recovery import pending_installs
from appswitch.trap.signals import interruptions


def test_event_handles_wrap_around_and_skip_those_in_use(monkeypatch):
    monkeypatch.setattr(events, "_HANDLES", events._HANDLES[-3:])
    loop, seen = events.Events(Mock()), []
    with open(os.eventfd(1)) as kept, open(os.eventfd(1)) as other:
        loop.on_readable(kept.fileno(), lambda: seen.append("kept"))
        for _ in range(10):
            stop = loop.on_readable(other.fileno(), lambda: seen.append("other"))
            loop.wait()
            stop()
    assert sorted(seen) == ["kept"] * 10 + ["other"] * 10


def test_a_new_listener_does_not_get_the_number_of_an_open_one():
    listeners, owner = Mock(_instances=itertools.count(5), _by_path={}), Mock(number=7)
    first = Listeners.new_instance(listeners, owner)
    listeners._by_path[listener_path(first)] = Mock()
    listeners._instances = itertools.count((1 << 24) + 4)
    assert [Listeners.new_instance(listeners, owner) for _ in range(2)] == [first - 1, first + 1]


def test_the_latest_sockets_are_remembered_at_every_moment(monkeypatch):
    monkeypatch.setattr(program, "MAX_TRACKED_SOCKETS", 4)
    recent = program.RecentSockets()
    for cookie in range(20):
        recent.add(cookie)
        assert list(recent) == list(range(cookie + 1))[-4:]


def test_source_ports_stay_with_their_worker_when_addresses_are_forgotten(monkeypatch):
    monkeypatch.setattr(source_ports, "_MAX_ADDRESSES", 2)
    ports = source_ports.SourcePorts(1, 4, MagicMock())
    assert {ports.next(pack(f"127.0.0.{number % 5}")) % 4 for number in range(50)} == {1}


@pytest.mark.parametrize(("bound", "first_kept", "lost"), [({0}, [0, 3], 0), (range(7), [1, 2], 1)])
def test_options_of_closed_udp_sockets_go_first(monkeypatch, bound, first_kept, lost):
    monkeypatch.setattr(dont_fragment, "MAX_OPTIONS", 8)
    options = dont_fragment.DontFragmentOptions.fromkeys((cookie, 0) for cookie in range(8))
    assert options.is_full
    assert options.make_room(bound) == lost
    assert [cookie for cookie, _ in options][:2] == first_kept


def test_an_active_loopback_client_keeps_its_port(monkeypatch):
    monkeypatch.setattr(loopback_clients, "_MAX_CLIENTS", 3)
    clients, container = loopback_clients.LoopbackClients(MagicMock()), MagicMock()
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))

        def port_of(sender):
            clients.forward(container, sender, (bytes([127, 0, 0, 1]), server.getsockname()[1]), b"?", Mock())
            return server.recvfrom(1)[1][1]

        port = port_of("active")
        for number in range(10):
            assert port_of(number) != port == port_of("active")
    clients.detach(container)


def test_only_unused_option_sets_are_removed(monkeypatch, tmp_path):
    monkeypatch.setattr(option_sets, "_SLACK", 4)
    path, in_use = str(tmp_path / "sets"), []
    sets = option_sets.OptionSets(path, lambda: in_use)
    in_use.append(sets.number_of({(6, 1): b"kept"}))
    for value in range(50):
        sets.number_of({(6, 1): bytes([value])})
    assert len(sets.by_number) <= 6
    assert sets.by_number[in_use[0]] == option_sets.read_sets(path)[in_use[0]] == (((6, 1), b"kept"),)


def test_records_keep_their_descriptions_when_positions_wrap_around(tmp_path):
    layout = history.Layout(0, 8, 384)
    with (tmp_path / "ring").open("w+b") as file:
        file.truncate(layout.end)
        writer = history.Writer(memoryview(mmap.mmap(file.fileno(), 0)), layout)
        writer.words[history._WRITTEN] = history._POSITIONS - 100
        for number in range(200):
            writer.add(number, writer.describe([number]))
            reading = history.read(file.fileno(), layout, {})
            assert [reading.descriptions[key][0] for _, key, _ in reading.records] == list(range(number + 1))[-7:]


def test_all_waiting_connects_are_resumed(monkeypatch):
    monkeypatch.setattr(table_waiters, "_MAX_ENTRIES", 2)
    waiters = table_waiters.TableWaiters(MagicMock(inherit_owner=lambda check: check), Mock())
    checks = [Mock(return_value=False) for _ in range(5)]
    for number, check in enumerate(checks):
        assert waiters.deadline_for_thread((number, ANY, 80), 0, 10) == 10
        waiters.remember(number, b"")
        waiters.add(check)
    waiters._poll()
    assert all(check.called for check in checks)
    assert [waiters.deadline_for_thread((number, ANY, 80), 1, 10) for number in (4, 0)] == [10, 11]


def test_a_late_answer_of_the_relay_reaches_no_other_question(monkeypatch, tmp_path):
    monkeypatch.setattr(relay_client, "_MAX_UNANSWERED", 2)
    monkeypatch.chdir(tmp_path)
    messages, client, answers = relay_client.relay_messages, relay_client.RelayClient(Mock()), []
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as relay:
        relay.bind(messages.SOCKET)
        for port in range(1, 5):
            client.ask(ANY, port, lambda yes, port=port: answers.append((port, yes)))
        for _ in range(4):
            data, worker = relay.recvfrom(messages.RECEIVE_SIZE)
            question = messages.decode(data)
            relay.sendto(messages.encode(messages.RelayAnswer(question.number, question.port == 4)), worker)
            client._on_answer(0)
    client._socket.close()
    assert answers == [(3, False), (4, True)]


def test_the_latest_dns_queries_survive_a_restart_and_all_get_their_answers(monkeypatch, tmp_path):
    monkeypatch.setattr(open_queries, "_MAX_SAVED", 3)
    monkeypatch.setattr(open_queries, "_MAX_AGE", 3600)
    (tmp_path / "state").mkdir()
    queries, delivered = open_queries.OpenQueries(str(tmp_path)), []
    answers = [queries.track((number,), delivered.append, lambda deliver: deliver) for number in range(6)]
    answers[0](b"oldest")
    answers[4](b"recent")
    queries.close()
    assert delivered == [b"oldest", b"recent"]
    assert [number for (number,) in open_queries.OpenQueries(str(tmp_path)).take_inherited()] == [3, 5]


def test_only_the_oldest_search_is_forgotten(monkeypatch):
    monkeypatch.setattr(filtering, "_MAX_SEARCHES", 2)
    known = filtering.EngineSearches()
    for name in "abc":
        known.note(1, Mock(engine_domains=["svc"]), f"{name}.svc", 0)
    assert [known.is_running(1, name, 0) for name in "abc"] == [False, True, True]


def test_a_returned_datagram_goes_to_its_own_sender_or_to_none(monkeypatch):
    monkeypatch.setattr(returned_datagrams, "_MAX_CONVERSATIONS", 2)
    returned, error = returned_datagrams.ReturnedDatagrams(), Mock(kind=NOBODY, payload=b"\1data", traffic_class=0)
    addresses = returned_datagrams.FourTuple(bytes([100, 64, 0, 1]), 80, bytes([100, 64, 0, 2]), 40000)
    for sender in "abc":
        returned.recover(error, sender, Mock(to=sender, rewrite=addresses), 0)
    results = [returned.recover(error, sender, None, 0) for sender in "abc"]
    assert [result and result[0] for result in results] == [None, "b", "c"]


def test_the_ports_of_the_latest_landlock_rules_are_remembered(monkeypatch):
    monkeypatch.setattr(landlock, "_MAX_PORTS", 2)
    caller = Mock(landlock_ports={})
    for port in (80, 81, 80, 82):
        caller.read.return_value = landlock._PORT_RULE.pack(ACCESS_NET_CONNECT_TCP, port)
        landlock.add_rule(Mock(), caller, Mock())
    assert list(caller.landlock_ports) == [80, 82]


def test_a_reused_record_of_a_new_descriptor_belongs_to_the_latest_call(monkeypatch, tmp_path):
    monkeypatch.setattr(pending_installs, "_RECORDS", 2)
    path = str(tmp_path / "installs")
    installs = pending_installs.PendingInstalls(path)
    for number in range(5):
        installs.add(1, Mock(id=number, tid=1), cookie=100 + number)
    left_over = pending_installs.PendingInstalls(path).take_left_over(1)
    assert {call.id: cookie for call, cookie in left_over} == {3: 103, 4: 104}


def test_a_thread_whose_interrupted_connect_was_evicted_gets_no_result_of_another(monkeypatch):
    monkeypatch.setattr(interruptions, "MAX_THREADS", 2)
    lost = interruptions.Interruptions()
    calls = [Mock(nr=NR.connect, tid=tid, a0=5) for tid in range(3)]
    for call in calls:
        lost.note(call, 100 + call.tid)
    assert list(map(lost.take_connect, calls)) == [None, 101, 102]


def test_pings_are_lost_when_all_of_a_programs_sockets_are_full(monkeypatch):
    monkeypatch.setattr(forwarding, "MAX_SOCKETS", 2)
    full = Mock(family=socket.AF_INET, sendmsg=Mock(side_effect=OSError(errno.ENOBUFS, "full")))
    monkeypatch.setattr(forwarding, "_new_socket", new_socket := Mock(return_value=full))
    monkeypatch.setattr(forwarding._EchoSocket, "has_room", lambda _: False)
    forwarder, program = forwarding.EchoForwarder(Mock(now=lambda: 0.0)), Mock()
    address = bytes([192, 0, 2, 1])
    for _ in range(5):
        forwarder.send(program, packets.parse(packets.icmp(address, address, b"\x08" + bytes(7))), address)
    forwarder.detach(program)
    assert (new_socket.call_count, full.close.call_count) == (2, 2)


def test_only_the_latest_pings_get_replies(monkeypatch):
    monkeypatch.setattr(forwarding, "MAX_REQUESTS", 2)
    sock, program = Mock(proto=packets.ICMP, family=socket.AF_INET, type=socket.SOCK_DGRAM), Mock()
    monkeypatch.setattr(forwarding, "_new_socket", lambda *_: sock)
    loop = Mock(now=lambda: 0.0)
    forwarder = forwarding.EchoForwarder(loop)
    for host in (1, 2, 3):
        address = bytes([192, 0, 2, host])
        forwarder.send(
            program, packets.parse(packets.icmp(bytes([192, 0, 2, 9]), address, b"\x08" + bytes(7))), address
        )
    replies = [(bytes(7) + bytes([host]), [], 0, (f"192.0.2.{host}", 0)) for host in (1, 2, 3)]
    sock.recvmsg.side_effect = [*replies, BlockingIOError]
    on_events = loop.watch.call_args.args[2]
    on_events(0)
    assert [call.args[0][15] for call in program.write.call_args_list] == [2, 3]  # the source address's last byte
