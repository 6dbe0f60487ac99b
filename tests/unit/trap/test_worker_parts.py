"""Parts of a worker on a real event loop, with failing callbacks and an unreliable check runner."""

import socket
from contextlib import closing
from types import SimpleNamespace

import pytest

from appswitch.launch.check_runner import REQUEST, RESULT
from appswitch.model.options.health import COMMAND, Check
from appswitch.model.states import STALLED
from appswitch.table.store import Table
from appswitch.table.telemetry import counters
from appswitch.trap import core_support, sockets
from appswitch.trap.answering.table_waiters import TableWaiters
from appswitch.trap.events import Events
from appswitch.trap.health import probes
from appswitch.trap.transports.local_failover import offer
from unit.header.identities import row

CHECK = Check(COMMAND, 0, "true", interval=1, timeout=1, failures=1, successes=1)


@pytest.fixture
def events(tmp_path):
    return Events(counters.Counters(str(tmp_path / "counters")))


@pytest.fixture
def started_probe(events):
    """Return the runner's socket of a command probe that has sent its request, and the probe's reports."""
    runner, ours = socket.socketpair(type=socket.SOCK_SEQPACKET)
    reports = []
    with runner, ours:
        probes.CommandProbe(SimpleNamespace(events=events), CHECK, ours.fileno(), reports.append).start()
        yield runner, reports


def fail():
    raise ValueError("a bug")


def test_a_failing_callback_is_counted_and_the_others_still_run(events, tmp_path, caplog):
    ran = []
    events.call_later(0, fail)
    events.call_later(0, lambda: ran.append(True))
    events.run_timers(events.now())
    assert ran
    assert counters.read(str(tmp_path / "counters"))[counters.INTERNAL_ERRORS] == 1
    assert "ValueError: a bug" in caplog.text


def test_a_failing_waiter_does_not_strand_the_others(events, tmp_path):
    ran = []
    with closing(Table(str(tmp_path / "table"))) as table:
        waiters = TableWaiters(events, table)
        waiters.add(fail)
        waiters.add(lambda: ran.append(True))
        events.run_timers(events.now() + 1)
    assert ran


def test_a_late_success_does_not_pass_the_next_check(events, started_probe):
    runner, reports = started_probe
    number, _ = REQUEST.unpack(runner.recv(REQUEST.size))
    runner.send(RESULT.pack(number - 1, 0))
    runner.send(RESULT.pack(number, -9))
    while not reports:
        events.wait()
    assert reports == ["the command got signal 9"]


def test_a_runner_that_sends_only_junk_is_no_longer_read(events, started_probe):
    runner, reports = started_probe
    for _ in range(probes._MAX_TRIES + 1):
        assert not reports
        runner.send(RESULT.pack(0, 0))
        events.wait()
    assert reports == [probes._NO_RUNNER]


def test_a_runner_that_dies_with_an_unread_request_fails_the_check(events, started_probe):
    runner, reports = started_probe
    runner.close()
    events.wait()
    assert reports == [probes._NO_RUNNER]


def test_a_check_without_a_runner_fails(events):
    reports = []
    probes.CommandProbe(SimpleNamespace(events=events), CHECK, -1, reports.append).start()
    assert reports == [probes._NO_RUNNER]


def test_a_client_waits_for_a_busy_instance_rather_than_queue_at_a_stalled_one():
    def hand_over(instance):
        if instance.program == 1:
            raise BlockingIOError

    stalled = row(program=2, state=STALLED)
    assert offer(None, [row(program=1), stalled], hand_over).taken is None
    assert offer(None, [row(program=1, state=STALLED), stalled], hand_over).taken == (stalled, None)


def test_a_programs_interface_is_not_applied_to_a_socket_of_another_namespace():
    device, keepalive = (socket.SOL_SOCKET, socket.SO_BINDTODEVICE), (socket.SOL_SOCKET, socket.SO_KEEPALIVE)
    with socket.socket() as sock:
        sockets.apply_options(sock, {device: b"lo\0", keepalive: (1).to_bytes(4, "little")})
        assert (sock.getsockopt(*device, 16), sock.getsockopt(*keepalive)) == (b"", 1)


def test_a_core_that_reads_an_unknown_class_is_refused():
    with pytest.raises(ImportError, match="Unknown is not in"):
        core_support.verify("Unknown field", core_support)
