"""Calls that wait: parked by thread, for the kernel does not tell of a cancelled call, but its thread makes another.

Also the shared list of threads whose call this worker has received and not answered: whoever takes over from a
dead worker makes exactly these threads repeat their calls, and who finds one stuck sees by whose.
"""

from __future__ import annotations

import math
import mmap
import os
import select
import struct
import time
from collections.abc import Callable
from dataclasses import dataclass
from socket import SOL_SOCKET
from typing import Final

from appswitch.linux.seccomp import Call
from appswitch.linux.storage import reserve
from appswitch.linux.view import View
from appswitch.trap.events import Events
from appswitch.trap.program import Program

_SLOTS = 1 << 16
#: Bytes of the file that have room on disk from the beginning.
RESERVED = 1 << 14
_TID = 0xFFFFFFFF
#: Calls that were interrupted, or whose worker died, and that may never come again: the longest ago are forgotten.
_BINDINGS = 64
_TIMEVAL = struct.Struct("qq")


def deadline_of(sock: View, option: int) -> float:
    """When a call that begins now gives up by the socket's SO_SNDTIMEO or SO_RCVTIMEO (socket(7)); inf: never."""
    seconds, micros = _TIMEVAL.unpack(sock.getsockopt(SOL_SOCKET, option, _TIMEVAL.size))
    return float(time.monotonic() + seconds + micros / 1e6) if seconds or micros else math.inf


@dataclass(slots=True, eq=False)
class WaitingCall:
    """A call that has no answer yet; `Pending.park` makes one.

    It ends once: by `answer`, by `resume`, at its deadline, or `cancelled`. It is cancelled when a signal is found to
    have interrupted it, when its thread waits in another call, and when its program ends. In each case its timer and
    watches go and its clean-ups run, before the program hears anything.
    """

    program: Program
    call: Call
    _pending: Pending
    _slot: int
    _timer: int | None = None
    _clean_ups: tuple[Callable[[], object], ...] = ()
    done: bool = False
    cancelled: bool = False

    def until(self, deadline: float, late: int | Callable[[], object]) -> None:
        """At this time of the monotonic clock fail with an errno, or resume; in place of an earlier deadline."""
        self._stop_timer()
        if deadline < math.inf:
            self._timer = self._pending.events.call_at(
                deadline, lambda: self.answer(late) if isinstance(late, int) else self.resume(late)
            )

    def watch(self, fd: int, ready: Callable[[], object], events: int = select.EPOLLIN) -> None:
        """Call back whenever a descriptor is ready while the call is being made."""
        handle = self._pending.events.watch(fd, lambda _: self.is_made() and ready(), events)
        self.at_end(lambda: self._pending.events.unwatch(fd, handle))

    def at_end(self, clean_up: Callable[[], object]) -> None:
        """The last one given runs first."""
        self._clean_ups = (clean_up, *self._clean_ups)

    def is_made(self) -> bool:
        """Does its thread still wait for the answer? If not, it is cancelled now."""
        if not self.done and not self.program.generator.valid(self.call):
            self.cancel()
        return not self.done

    def answer(self, code: int = 0) -> bool:
        """With an errno, or with 0; False when nobody hears it."""
        if self.done:
            return False
        with self:
            return self.program.fail(self.call, code) if code else self.program.reply(self.call)

    def resume(self, go_on: Callable[[], object]) -> None:
        """If the call is still being made, `go_on` answers it or parks it anew."""
        if self.is_made():
            with self:
                go_on()

    def cancel(self) -> None:
        if not self.done:
            self.cancelled = True
            with self:
                pass

    def __enter__(self) -> None:
        """The wait is over: the block answers. Until its end a worker after this one would have the call made again."""
        self.done = True
        del self._pending.by_thread[self.call.tid]
        self._stop_timer()
        clean_ups, self._clean_ups = self._clean_ups, ()
        for clean_up in clean_ups:
            self._pending.events.guard(clean_up)

    def __exit__(self, *_: object) -> None:
        self._pending.vacate(self._slot)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._pending.events.cancel(self._timer)


class Pending:
    """The unanswered calls' threads, and their programs (in the upper half), in a file that outlives the worker.

    Slot 0: the call in hand.
    """

    def __init__(self, path: str, events: Events) -> None:
        self.events = events
        self.by_thread: Final[dict[int, WaitingCall]] = {}
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        os.ftruncate(fd, _SLOTS * 8)
        reserve(fd, RESERVED)
        self._room = RESERVED // 8
        self._slots: Final = memoryview(mmap.mmap(fd, _SLOTS * 8)).cast("Q")
        self._fd = fd
        self._free: Final = list(range(_SLOTS - 1, 0, -1))
        found = memoryview(os.pread(fd, 8 * _SLOTS, 0)).cast("Q")  # by the mapping holes would take room, too
        slots = [slot for slot, call in enumerate(found) if call]
        for slot in slots:
            self._slots[slot] = 0
        self._left_over = sorted({found[slot] & _TID for slot in slots})

    def left_over(self) -> list[int]:
        """The threads that a predecessor left without an answer; told once."""
        tids, self._left_over = self._left_over, []
        return tids

    def begin(self, tid: int, program: int) -> None:
        self._slots[0] = program << 32 | tid

    def end(self) -> None:
        self._slots[0] = 0

    def park(self, program: Program, call: Call) -> WaitingCall:
        """Leave the call unanswered until an event resumes it.

        When all 65,535 slots are taken, or the disk is full, it gets none, and is not recovered after a crash.
        """
        if (before := self.by_thread.get(call.tid)) is not None:
            before.cancel()
        slot = 0
        if self._free and (self._free[-1] < self._room or self._grow()):
            slot = self._free.pop()
            self._slots[slot] = program.number << 32 | call.tid
        waiting = self.by_thread[call.tid] = WaitingCall(program, call, self, slot)
        return waiting

    def forget_program(self, program: Program) -> None:
        """It has ended."""
        for waiting in [waiting for waiting in self.by_thread.values() if waiting.program is program]:
            waiting.cancel()

    def _grow(self) -> bool:
        """Twice the room on disk; False when there is none."""
        try:
            reserve(self._fd, 16 * self._room)
        except OSError:
            return False
        self._room *= 2
        return True

    def vacate(self, slot: int) -> None:
        """The call that had this slot needs no answer any more."""
        if slot:
            self._slots[slot] = 0
            self._free.append(slot)


class Binding:
    """Sockets on which a worker makes bind(2) for a program, by cookie, in a file that outlives the worker.

    When it dies between that and the answer, the call comes again, and finds the socket bound.
    """

    def __init__(self, path: str) -> None:
        reserve(path, _BINDINGS * 8)
        with open(path, "r+b") as file:
            self._slots = memoryview(mmap.mmap(file.fileno(), _BINDINGS * 8)).cast("Q")
        self._last = 0
        #: The ephemeral ports that were bound recently, with their virtual IPs, oldest first. Not kept in the file.
        self.recent_ports: dict[tuple[bytes, int], None] = {}

    def begin(self, cookie: int) -> None:
        free = (slot for slot in range(_BINDINGS) if not self._slots[slot])
        self._last = next(free, (self._last + 1) % _BINDINGS)  # of calls that never came again
        self._slots[self._last] = cookie

    def is_begun(self, cookie: int) -> bool:
        return cookie in self._slots

    def end(self, cookie: int) -> None:
        """The program has been answered."""
        for slot in range(_BINDINGS):
            if self._slots[slot] == cookie:
                self._slots[slot] = 0


def unanswered(path: str) -> dict[int, int]:
    """The threads whose calls a worker has not answered, and their programs."""
    with open(path, "rb") as file:
        return {slot & _TID: slot >> 32 for slot in memoryview(file.read()).cast("Q") if slot}


def in_hand(path: str) -> int:
    """The program whose call the worker is answering; 0 when there is none."""
    with open(path, "rb") as file:
        return memoryview(file.read(8)).cast("Q")[0] >> 32
