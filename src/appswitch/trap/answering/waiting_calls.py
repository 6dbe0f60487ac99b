"""Parks programs' trapped system calls that the worker cannot answer yet. The calling thread stays blocked.

They are keyed by thread: the kernel does not report a cancelled call, but its thread eventually makes another. A mapped
file has a *slot* for each unanswered call, by which the watchdog finds the program that blocks a worker. The next
worker gets the calls themselves from `trap.generators.call_records`. `trap.signals.parked_calls` ends them for signals.
"""

import math
import mmap
import os
import select
import struct
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from socket import SOL_SOCKET
from typing import Final

from appswitch.linux.sockets.view import View
from appswitch.linux.storage import reserve
from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.events import Events
from appswitch.trap.program import TrappedProgram
from appswitch.util.limits.bounded_dict import BoundedDict

#: The number of waiting calls that get a slot.
_SLOTS = 1 << 16
#: The bytes of that file whose disk space is reserved from the start.
RESERVED = 1 << 14
_TID = 0xFFFFFFFF  # masks the thread id in a slot
#: The number of slots for bind() calls in progress. Interrupted calls may never return, so the oldest are overwritten.
_BIND_SLOTS = 64
_TIMEVAL = struct.Struct("qq")
#: A port is not reused until this many others were, because a peer on another host may still know its previous use.
_MAX_RECENT_PORTS = 1024


def deadline_of(sock: View, option: int) -> float:
    """Return the deadline of a call that starts now, from SO_SNDTIMEO or SO_RCVTIMEO (socket(7)), or infinity."""
    seconds, micros = _TIMEVAL.unpack(sock.getsockopt(SOL_SOCKET, option, _TIMEVAL.size))
    return float(time.monotonic() + seconds + micros / 1e6) if seconds or micros else math.inf


@dataclass(slots=True, eq=False)
class WaitingCall:
    """A parked call, created by `PendingCalls.park`.

    It ends exactly once: by `answer`, by `resume`, at its deadline, or by `cancel`. It is cancelled when a signal turns
    out to have interrupted it, when its thread blocks in another call, and when its program exits. Each of these uses
    `with self:`, which removes the timer and runs the clean-ups on entry, and frees the call's slot on exit.
    """

    program: TrappedProgram
    call: Call
    _pending: PendingCalls
    _slot: int
    _timer: int | None = None
    _clean_ups: tuple[Callable[[], object], ...] = ()
    done: bool = False
    cancelled: bool = False

    def until(self, deadline: float, on_timeout: int | Callable[[], object]) -> None:
        """Set or replace the monotonic deadline. `on_timeout` is a code for `answer`, or a handler for `resume`."""
        self._stop_timer()
        if deadline < math.inf:
            handler = partial(self._send, on_timeout) if isinstance(on_timeout, int) else on_timeout
            if isinstance(on_timeout, int):
                deadline = self._pending.expiry_of(self, deadline)
            self._timer = self._pending.events.call_at(deadline, partial(self.resume, handler))

    def watch(self, fd: int, ready: Callable[[], object], events: int = select.EPOLLIN) -> None:
        """Call `ready` whenever a descriptor is ready while the call is pending."""
        handle = self._pending.events.watch(fd, lambda _: self.is_pending() and ready(), events)
        self.at_end(lambda: self._pending.events.unwatch(fd, handle))

    def at_end(self, clean_up: Callable[[], object]) -> None:
        """Add a clean-up that runs when the wait ends. Clean-ups run in reverse order."""
        self._clean_ups = (clean_up, *self._clean_ups)

    def is_pending(self) -> bool:
        """Return whether the thread still waits for the answer. If it does not, the call is cancelled now."""
        if not self.done and not self.program.generator.valid(self.call):
            self.cancel()
        return not self.done

    def answer(self, code: int = 0) -> None:
        """Answer with an errno, or with 0, unless the wait has ended."""
        if not self.done:
            with self:
                self._send(code)

    def _send(self, code: int) -> None:
        self.program.answer(self.call, code)

    def resume(self, handler: Callable[[], object]) -> None:
        """Run `handler` if the call is still pending. It must answer the call, or park it again."""
        if self.is_pending():
            with self:
                self._pending.events.owned_by(self.program.number, handler)()

    def cancel(self) -> None:
        if not self.done:
            self.cancelled = True
            with self:
                pass

    def __enter__(self) -> None:
        """End the wait. The slot stays until `__exit__`, so that the call is found quickly after a crash."""
        self.done = True
        del self._pending.by_thread[self.call.tid]
        self._stop_timer()
        clean_ups, self._clean_ups = self._clean_ups, ()
        for clean_up in clean_ups:
            self._pending.events.guard(clean_up)

    def __exit__(self, *_: object) -> None:
        self._pending.free_slot(self._slot)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._pending.events.cancel(self._timer)


class PendingCalls:
    """The unanswered calls of a worker, mirrored in a file that outlives it.

    Each 64-bit slot is `program number << 32 | thread id`. Slot 0 has the call being handled, from `begin` to `end`.
    During other work, it has that work's owner (`trap.events`) and no thread.
    """

    def __init__(self, path: str, events: Events) -> None:
        self.events = events
        self.by_thread: Final[dict[int, WaitingCall]] = {}
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        os.ftruncate(fd, _SLOTS * 8)
        reserve(fd, RESERVED)
        self._reserved_slots = RESERVED // 8
        self._slots: Final = memoryview(mmap.mmap(fd, _SLOTS * 8)).cast("Q")
        events.current = self._slots
        self._fd = fd
        self._free: Final = list(range(self._reserved_slots - 1, 0, -1))  # only slots that have disk space
        # Reading holes through the mapping would allocate disk space.
        stored = memoryview(os.pread(fd, 8 * _SLOTS, 0)).cast("Q")
        slots = [slot for slot, call in enumerate(stored) if call]
        for slot in slots:
            self._slots[slot] = 0
        self._left_over = {stored[slot] for slot in slots if stored[slot] & _TID}
        #: The calls that `trap.signals.parked_calls` has not seen yet, by thread, and whether its timer runs.
        self.newly_parked: Final[dict[int, WaitingCall]] = {}
        self.is_watched = False
        self.start_watch: Callable[[], None] = lambda: None
        #: The deadlines of the previous worker's parked calls, by thread and SO_COOKIE.
        self.inherited_deadlines: dict[tuple[int, int], float] = {}
        self._deadlines: dict[WaitingCall, tuple[int, float]] = {}
        #: When each parked call fails, and the same by thread for those that `keep_deadline` has passed on.
        self._expiries: dict[WaitingCall, float] = {}
        self._kept_expiries: dict[int, float] = {}

    def time_out(self, waiting: WaitingCall, cookie: int, deadline: float, code: int) -> None:
        """Fail a call on this socket at its deadline. One that the previous worker parked keeps its first deadline."""
        if deadline < math.inf:
            deadline = min(deadline, self.inherited_deadlines.pop((waiting.call.tid, cookie), deadline))
            self._deadlines[waiting] = cookie, deadline
            waiting.at_end(lambda: self._deadlines.pop(waiting))
            waiting.until(deadline, code)

    def keep_deadline(self, tid: int) -> None:
        """Pass a call's deadline on to its restart, because a traced thread was woken by a signal that it ignores."""
        waiting = self.by_thread.get(tid)
        if waiting is not None and (expiry := self._expiries.get(waiting)) is not None and not waiting.is_pending():
            self._kept_expiries[tid] = expiry

    def expiry_of(self, waiting: WaitingCall, deadline: float) -> float:
        """Record and return when a call fails: at `deadline`, or at the kept one of the call that it restarts."""
        kept = self._kept_expiries.pop(waiting.call.tid, None)
        if kept is not None and waiting.program.interruptions.restarts.get(waiting.call.tid) == waiting.call.id:
            deadline = min(deadline, kept)
        self._expiries[waiting] = deadline
        waiting.at_end(lambda: self._expiries.pop(waiting, None))
        return deadline

    def deadlines(self) -> list[tuple[int, int, float]]:
        """Return the thread, the socket's SO_COOKIE and the deadline of each call that `time_out` is to fail."""
        return [(waiting.call.tid, *entry) for waiting, entry in self._deadlines.items()]

    def left_over(self, program: int) -> list[int]:
        """Return the threads of a program that the previous worker left unanswered, each only once."""
        taken = {entry for entry in self._left_over if entry >> 32 == program}
        self._left_over -= taken
        return sorted(entry & _TID for entry in taken)

    def begin(self, tid: int, program: int) -> None:
        self._slots[0] = program << 32 | tid

    def is_handling(self, tid: int) -> bool:
        """Return whether the call between `begin` and `end` is this thread's."""
        return self._slots[0] & _TID == tid

    def end(self) -> None:
        self._slots[0] = 0

    def park(self, program: TrappedProgram, call: Call) -> WaitingCall:
        """Leave a call unanswered until an event resumes it.

        If all 65,535 slots are taken, or the disk is full, the call gets no slot.
        """
        if (previous := self.by_thread.get(call.tid)) is not None:
            previous.cancel()
        slot = 0
        if self._free or self._grow():
            slot = self._free.pop()
            self._slots[slot] = program.number << 32 | call.tid
        waiting = self.by_thread[call.tid] = WaitingCall(program, call, self, slot)
        program.generator.mark_waiting(call)
        if program.waits_killably:
            self.newly_parked[call.tid] = waiting
            self.watch()
        return waiting

    def watch(self) -> None:
        if not self.is_watched:
            self.is_watched = True
            self.start_watch()

    def forget_program(self, program: TrappedProgram) -> None:
        """Cancel the parked calls of a program that has exited."""
        for waiting in [waiting for waiting in self.by_thread.values() if waiting.program is program]:
            waiting.cancel()

    def _grow(self) -> bool:
        """Double the file's reserved disk space. Returns False if it has its maximum, or the disk is full."""
        if self._reserved_slots >= _SLOTS:
            return False
        try:
            reserve(self._fd, 2 * self._reserved_slots * 8)
        except OSError:
            return False
        self._free.extend(range(2 * self._reserved_slots - 1, self._reserved_slots - 1, -1))
        self._reserved_slots *= 2
        return True

    def free_slot(self, slot: int) -> None:
        """Free the slot of a call that has ended. 0 means that it had none."""
        if slot:
            self._slots[slot] = 0
            self._free.append(slot)


class PendingBinds:
    """The SO_COOKIEs of the sockets that the worker is binding for programs, in a file that outlives it.

    If the worker dies before it answers, the bind() is repeated, and must not fail because the socket is already bound.
    """

    def __init__(self, path: str) -> None:
        reserve(path, _BIND_SLOTS * 8)
        with open(path, "r+b") as file:
            self._slots = memoryview(mmap.mmap(file.fileno(), _BIND_SLOTS * 8)).cast("Q")
        self._last = 0
        #: The recently bound ephemeral ports with their virtual IPs, oldest first. They are not stored in the file.
        #: Each has the cookie of the socket that got it.
        self.recent_ports = BoundedDict[tuple[bytes, int], int](_MAX_RECENT_PORTS)

    def begin(self, cookie: int) -> None:
        free = (slot for slot in range(_BIND_SLOTS) if not self._slots[slot])
        self._last = next(free, (self._last + 1) % _BIND_SLOTS)  # if all are taken, overwrite one of an abandoned call
        self._slots[self._last] = cookie

    def is_started(self, cookie: int) -> bool:
        return cookie in self._slots

    def end(self, cookie: int) -> None:
        for slot in range(_BIND_SLOTS):
            if self._slots[slot] == cookie:
                self._slots[slot] = 0


def unanswered(path: str) -> dict[int, int]:
    """Return the threads whose calls a worker has not answered, each with its program."""
    with open(path, "rb") as file:
        used = file.read().rstrip(b"\0")
    return {slot & _TID: slot >> 32 for slot in memoryview(used + bytes(-len(used) % 8)).cast("Q") if slot & _TID}


def current_program(path: str) -> int:
    """Return the program for which a worker is currently working, or 0."""
    with open(path, "rb") as file:
        return memoryview(file.read(8)).cast("Q")[0] >> 32
