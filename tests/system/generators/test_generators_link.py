"""A worker's side of the link, against a tracer that the test plays."""

import ctypes
import mmap
import os
import socket
import threading
import time
from collections.abc import Iterator

import pytest

from appswitch.control.channel import tracer_protocol as protocol
from appswitch.linux.events.timers import Timers
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.serving.wait_budget import GUEST_SHARE, MAX_CREDIT, MIN_WAIT, WaitBudget
from appswitch.trap.generators.ptrace import PtraceGenerator
from appswitch.trap.tracer.stops import Stops


class Link:
    def __init__(self) -> None:
        self.tracer, ours = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self.timers = Timers()
        self.generator = PtraceGenerator(ours.detach(), self.timers, WaitBudget(is_owner=False))
        _, [self.results, file], _, _ = socket.recv_fds(self.tracer, 64, 2)
        self.slots = memoryview(mmap.mmap(file, 0)).cast("Q")
        os.close(file)

    def call(self, slot: int) -> Call:
        self.slots[slot] = protocol.SLOTS + slot
        self.tracer.send(protocol.CALL.pack(self.slots[slot], threading.get_native_id(), *[0] * 11))
        call = self.generator.receive()
        assert call is not None
        return call


@pytest.fixture
def link() -> Iterator[Link]:
    made = Link()
    yield made
    made.generator.close()
    made.tracer.close()
    os.close(made.results)


@pytest.mark.parametrize("ending", ["interrupted", "answered", "tracer killed"])
def test_no_memory_is_written_for_a_call_that_is_over(link: Link, ending: str) -> None:
    """Its thread's id may be another user's by then."""
    call, memory = link.call(0), ctypes.create_string_buffer(1)
    link.generator.write(call, ctypes.addressof(memory), b"a")
    if ending == "interrupted":
        link.slots[0] = 0
    elif ending == "answered":
        assert link.generator.reply(call, 0)
    else:
        link.tracer.close()
    with pytest.raises(FileNotFoundError):
        link.generator.write(call, ctypes.addressof(memory), b"b")
    assert memory.raw == b"a"


def test_answers_keep_their_order_when_the_link_is_full(link: Link) -> None:
    calls = [link.call(slot) for slot in range(2000)]
    assert all(link.generator.reply(call, 0) for call in calls)
    assert link.timers.next_timeout() is not None
    link.tracer.setblocking(False)
    heard: list[int] = []
    while len(heard) < len(calls):
        try:
            heard.append(protocol.REQUEST.unpack(link.tracer.recv(64))[1])
        except BlockingIOError:
            assert link.timers.next_timeout() is not None
            link.timers.run_timers(time.monotonic() + 0.025)
    assert heard == [call.id for call in calls]


def test_no_call_is_handled_before_an_installation_that_timed_out(link: Link) -> None:
    link.generator.replace(link.call(0), link.tracer.fileno(), 3, cloexec=False)
    link.slots[1] = 1
    for installed, is_handled in ((0, False), (1, True)):
        link.tracer.send(protocol.CALL.pack(1, *[0] * 11, installed))
        assert (link.generator.receive() is not None) == is_handled
    kinds = [protocol.REQUEST.unpack(link.tracer.recv(64))[0] for _ in range(3)]
    assert kinds == [protocol.REPLACE, protocol.UNAWAITED, protocol.RESEND]


def test_a_thread_counts_as_gone_while_its_id_is_still_taken() -> None:
    """In a process of its own, for `Stops` waits for all children."""
    if (tracer := os.fork()) == 0:
        taken = []
        try:
            if os.fork() == 0:
                os._exit(0)
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)
            Stops(lambda tid: taken.append(os.path.exists(f"/proc/{tid}"))).next()
        finally:
            os._exit(taken != [True])
    assert os.waitpid(tracer, 0)[1] == 0


def test_long_waits_get_a_bounded_share_of_the_time() -> None:
    budget, now, excess = WaitBudget(is_owner=False), 1000.0, 0.0
    while now < 1100:
        waited = budget.timeout(now)
        budget.charge(waited)
        now, excess = now + waited, excess + waited - MIN_WAIT
    assert excess <= MAX_CREDIT + 100 * GUEST_SHARE
    assert budget.timeout(now + 60) == MIN_WAIT + MAX_CREDIT
