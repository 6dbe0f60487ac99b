"""Creates the rings of `--io-uring`, each in a short-lived process that has the calling thread's rights.

The kernel takes these from the process that creates a ring: whether it may have one, whether its locked memory is
limited, and the user and the control group that its memory is charged to. A thread of the worker cannot have its own
limits or control group, and the worker must not wait for memory.

A creator holds its ring until the worker has closed its own copy, because the last close waits for the ring's lock. It
outlasts an interrupted call, or frequent signals would keep a thread from ever getting a ring.
"""

import errno
import gc
import os
import signal
import socket
import struct
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from typing import NamedTuple

from appswitch.linux import libc
from appswitch.linux.arch import NR
from appswitch.linux.process import forked, pidfd, rights
from appswitch.linux.syscalls import io_uring
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.serving import rings
from appswitch.trap.events import Events

NAME = "appswitch-ring"
#: How many creators one program may have. Its further calls wait until one has exited.
MAX_CREATORS = 4
#: Seconds after which a creator that has not answered is killed. Its call then fails with ENOMEM.
_CREATION_TIMEOUT = 10.0
#: Seconds for which a ring is kept for the repetition of an interrupted call.
_CLAIM_TIMEOUT = 1.0
#: A creator's answer: an errno or 0, the ring's descriptor, and its parameters.
_ANSWER = struct.Struct(f"=ii{io_uring.PARAMS_SIZE}s")
_PR_SET_NAME = 15
_FIRST_FREE_FD = 3


class RingRequest(NamedTuple):
    """The arguments for io_uring_setup(), the operations to allow, and the caller's rights."""

    entries: int
    params: bytes
    operations: frozenset[int]
    rights: rights.Rights


class Answer(NamedTuple):
    """An errno, or else 0 with the ring's number in its creator and its completed parameters."""

    error: int
    number: int = -1
    params: bytes = b""


class Creator:
    """The process that creates one ring. `on_answer` is called when `answer` is set, and `on_exit` at its end."""

    def __init__(
        self,
        events: Events,
        call_id: int,
        request: RingRequest,
        on_answer: Callable[[], None],
        on_exit: Callable[[], None],
    ) -> None:
        """Start the process. Raises OSError."""
        #: The call that asked first. A repetition has another id.
        self.call_id = call_id
        self.request = request
        #: The number at which the ring was installed in a call whose answer was lost, or -1.
        self.stray = -1
        self.answer: Answer | None = None
        self.is_released = False
        self._events, self._on_answer, self._on_exit = events, on_answer, on_exit
        self._link, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs, ExitStack() as on_failure:
            on_failure.callback(self._link.close)
            if not (pid := os.fork()):
                forked.run_and_exit(NAME, partial(_serve, theirs.fileno(), request))
            theirs.close()  # so a number is free for the pidfd
            self._pid, self._process = pid, os.pidfd_open(pid)
            on_failure.pop_all()
        self._stop_reading = events.on_readable(self._link.fileno(), self._read)
        self._stop_watching = events.on_readable(self._process, self._reap)
        self._timer = events.call_later(_CREATION_TIMEOUT, partial(self._finish, Answer(errno.ENOMEM)))

    def copy_ring(self) -> int:
        """Return a descriptor of the ring, which must be closed before `release`. Raises OSError."""
        assert self.answer is not None
        return pidfd.copy_descriptor(self._process, self.answer.number)

    def release(self) -> None:
        """End the process, and so drop its ring."""
        if not self.is_released:
            self.is_released = True
            self._events.cancel(self._timer)
            self._stop_reading()
            self._link.close()
            with suppress(ProcessLookupError):
                os.kill(self._pid, signal.SIGKILL)  # it is not reaped yet, so the pid is still its own

    def _read(self) -> None:
        data = self._link.recv(_ANSWER.size, socket.MSG_DONTWAIT)
        self._finish(Answer(*_ANSWER.unpack(data)) if data else Answer(errno.ENOMEM))

    def _finish(self, answer: Answer) -> None:
        self.answer = answer
        self._stop_reading()
        self._events.cancel(self._timer)
        self._timer = self._events.call_later(_CLAIM_TIMEOUT, self.release)
        self._on_answer()

    def _reap(self) -> None:
        if self.answer is None and not self.is_released:
            self._finish(Answer(errno.ENOMEM))
        self.release()
        self._stop_watching()
        with libc.closing_fd(self._process):
            os.waitpid(self._pid, 0)
        self._on_exit()


class RingCreators:
    """The creators of one program, and its threads that wait for them."""

    def __init__(self, events: Events) -> None:
        self._events = events
        self._count = 0
        #: Whether a call has ever been repeated, which means that a signal or a ring's completion has interrupted it.
        self.was_interrupted = False
        #: The latest creator of each thread, until it is reaped.
        self._by_thread: dict[int, Creator] = {}
        #: The function that repeats each waiting thread's call.
        self._waiting: dict[int, Callable[[], None]] = {}

    def answered(self, call: Call, request: RingRequest) -> Creator | None:
        """Return the thread's creator if it has answered this request. Start one if need be. Raises OSError."""
        tid = call.tid
        if creator := self._running(tid):
            self.was_interrupted |= creator.call_id != call.id
            if creator.request == request:
                return None if creator.answer is None else creator
            creator.release()
        if self._count < MAX_CREATORS:
            self._by_thread[tid] = Creator(self._events, call.id, request, partial(self._wake, tid), self._on_exit)
            self._count += 1
        return None

    def wait(self, tid: int, repeat: Callable[[], None]) -> None:
        """Call `repeat` when the thread's creator has answered, or when it can get one."""
        self._waiting[tid] = repeat

    def _running(self, tid: int) -> Creator | None:
        creator = self._by_thread.get(tid)
        return None if creator is None or creator.is_released else creator

    def _wake(self, tid: int) -> None:
        if repeat := self._waiting.pop(tid, None):
            repeat()

    def _on_exit(self) -> None:
        self._count -= 1
        self._by_thread = {tid: creator for tid, creator in self._by_thread.items() if not creator.is_released}
        for tid in [tid for tid in self._waiting if tid not in self._by_thread]:
            if self._count >= MAX_CREATORS:
                break
            self._wake(tid)


def _serve(link: int, request: RingRequest) -> None:
    """Create the ring, answer, and wait until the link closes. This runs in a forked copy of the worker."""
    gc.disable()  # garbage could close a reused descriptor
    link = os.dup2(link, _FIRST_FREE_FD)
    libc.syscall(NR.close_range, link + 1, 0xFFFFFFFF, 0)
    libc.call("prctl", _PR_SET_NAME, NAME.encode() + b"\0", 0, 0, 0)
    try:
        with rights.assumed(request.rights):
            created = io_uring.create(request.entries, request.params, request.operations, rings.REGISTER_OPCODES)
        answer = Answer(0, *created)
    except OSError as error:
        is_kernels_answer = libc.failed_call(error) == "io_uring_setup"
        answer = Answer(error.errno if error.errno and is_kernels_answer else errno.EPERM)
        if not is_kernels_answer:
            forked.print_failure(f"a ring cannot be created with its program's rights and restrictions: {error}")
    with suppress(ConnectionError):  # the worker has exited
        os.write(link, _ANSWER.pack(*answer))
        os.read(link, 1)
