"""The supervisor's child processes: forked without exec, so that they share the memory of what is loaded already.

A child is bound to its supervisor by a SOCK_SEQPACKET pair: when the supervisor shuts that, the child exits by itself.
When the supervisor dies it gets a signal (PR_SET_PDEATHSIG, prctl(2)).
"""

from __future__ import annotations

import errno
import logging
import os
import signal
import socket
import struct
from collections import deque
from collections.abc import Callable, Iterator
from typing import NoReturn

from appswitch.channel import codec
from appswitch.channel.codec import Message
from appswitch.linux.fd_passing import send_with_fds, skip
from appswitch.linux.storage import reserve
from appswitch.switch.backoff import Throttle
from appswitch.switch.supervisor.forks import Forks, OnExit

log = logging.getLogger("appswitch.supervisor")

_PID = struct.Struct("=Q")
_PIDS = 4096
#: So many workers that exited when idle stay in the ring: their connections may still wait in listeners' queues.
_RETIRED_PIDS = 512

#: Read at one go before others get their turn.
_BATCH = 64


class PidRing:
    """The process ids of the workers in a shared file: 4,096 numbers of 8 bytes, the newest in place of the oldest.

    They know by it which connections to a listener come from the switch itself (SO_PEERCRED). An old one stays:
    a listener that its process made, and the client's end of each connection to it, have its number for life.
    Workers that come and go on demand reuse each other's slots, or they would push the others out.
    """

    def __init__(self, count: int = 0) -> None:
        """`count`: how many were entered before."""
        self.count, self._fd = count, -1
        self._slots: dict[int, int] = {}
        self._retired: deque[int] = deque()

    def open(self, path: str) -> None:
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        reserve(self._fd, _PIDS * _PID.size)

    def add(self, pid: int) -> None:
        if len(self._retired) > _RETIRED_PIDS:
            slot = self._retired.popleft()
        else:
            slot = self.count % _PIDS
            self.count += 1
            if slot in self._retired:
                self._retired.remove(slot)
        os.pwrite(self._fd, _PID.pack(pid), slot * _PID.size)
        self._slots[slot] = pid

    def retire(self, pid: int) -> None:
        """This worker has no program any more."""
        for slot in [slot for slot, each in self._slots.items() if each == pid]:
            del self._slots[slot]
            self._retired.append(slot)


class Child:
    """One place for a process (the relay, a worker): who fills it now, and what is still to be sent to it.

    `orphaned` ends it when its supervisor dies; one that `outlasts` it finishes its work first, and is not awaited.
    """

    def __init__(
        self,
        role: str,
        name: str,
        body: Callable[[socket.socket], NoReturn],
        orphaned: signal.Signals = signal.SIGTERM,
        *,
        outlasts: bool = False,
    ) -> None:
        self.outlasts = outlasts
        self.role, self.name = role, name
        self._body, self._orphaned = body, orphaned
        self.pid = 0
        self.pidfd = -1
        self.killed = False
        #: It ends at its own wish: another follows only if one is needed.
        self.renewed = False
        #: When it last did, by the monotonic clock.
        self.renewed_at = float("-inf")
        self.control: socket.socket | None = None
        self.throttle = Throttle()
        self._queue: deque[tuple[int, bytes, list[int]]] = deque()

    @property
    def alive(self) -> bool:
        return self.pid != 0

    @property
    def serving(self) -> bool:
        """It runs, and is not about to end."""
        return self.control is not None and not self.renewed and not self.killed

    def start(self, forks: Forks, on_exit: OnExit) -> None:
        """Fill the place; OSError when no process can be had."""
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_CLOEXEC, 0)
        with theirs:
            ours.setblocking(False)
            try:
                self.pid, self.pidfd = forks.spawn(
                    self.name, lambda: self._body(theirs), [theirs.fileno()], self._orphaned, on_exit
                )
            except BaseException:
                ours.close()
                raise
        self.control = ours

    def vacate(self) -> list[int]:
        """After its end: the place is free; returns the descriptors to close."""
        fds = self.hang_up()
        self.pid, self.pidfd, self.killed, self.renewed = 0, -1, False, False
        return fds

    def kill(self) -> None:
        if self.alive:
            signal.pidfd_send_signal(self.pidfd, signal.SIGKILL)
            self.killed = True

    def orphan(self) -> None:
        """End it as the supervisor's death would."""
        if self.alive:
            signal.pidfd_send_signal(self.pidfd, self._orphaned)

    def hang_up(self) -> list[int]:
        """Part from the control socket, whose descriptor is returned to be closed: the child exits."""
        self._queue.clear()
        if self.control is None:
            return []
        try:
            self.control.shutdown(socket.SHUT_RDWR)  # for the keeper has a copy
        except OSError:
            pass  # the child has gone
        fd = self.control.detach()
        self.control = None
        return [fd]

    def abandon(self) -> None:
        """Let go of the descriptors without closing them, in a process forked from ours."""
        if self.control is not None:
            self.control.detach()
            self.control = None

    # messages -------------------------------------------------------------------------------------

    def tell(self, number: int, message: Message) -> bool:
        """Send or queue; True if something is queued. Its descriptors must stay open until it is sent."""
        if self.control is None:
            return False
        self._queue.append((number, *codec.encode(message)))
        return self.flush()

    def forget_program(self, number: int) -> None:
        """Drop what is queued about a program, whose descriptors are about to be closed."""
        self._queue = deque(item for item in self._queue if item[0] != number)

    def flush(self) -> bool:
        """Send what is queued; True when something is left."""
        while self._queue and self.control is not None:
            _, data, fds = self._queue[0]
            try:
                send_with_fds(self.control, data, fds)
            except (BlockingIOError, InterruptedError):
                return True
            except OSError as error:
                # ETOOMANYREFS: too many descriptors in flight until the child reads; it will.
                if error.errno in (errno.ENOBUFS, errno.ETOOMANYREFS, errno.ENOMEM):
                    return True
                self._queue.clear()  # it is dying; its successor is told everything
                return False
            self._queue.popleft()
        return False

    def receive(self) -> Iterator[Message]:
        """What the child has said; EOFError at the end of its control socket."""
        return receive(self.control, self.role) if self.control is not None else iter(())


def receive(control: socket.socket, role: str) -> Iterator[Message]:
    """What a child has said. Each message leaves the socket when the next is asked for, so that it is not lost with
    this process; it may then be heard twice. EOFError at the end of the control socket.
    """
    for _ in range(_BATCH):
        try:
            message = codec.receive(control, socket.MSG_DONTWAIT | socket.MSG_PEEK)
        except BlockingIOError:
            return
        except codec.InvalidMessage as error:
            log.error("invalid message from %s: %s", role, error)
            skip(control)
            continue
        try:
            yield message
        finally:
            if control.fileno() >= 0:
                skip(control)


def receive_last(control: socket.socket, role: str) -> Iterator[Message]:
    """All that a child said before it ended."""
    said = True
    try:
        while said:
            said = False
            for item in receive(control, role):
                said = True
                yield item
    except EOFError:
        pass
