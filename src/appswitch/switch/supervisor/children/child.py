"""One child process of the supervisor. Children are forked without exec, so that they share the loaded modules.

Each has a SOCK_SEQPACKET channel to the supervisor, and exits when that is shut down. If the supervisor dies, the child
gets a signal (PR_SET_PDEATHSIG, prctl(2)).
"""

import errno
import logging
import os
import signal
import socket
import struct
from collections import deque
from collections.abc import Callable, Container, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple, NoReturn

from appswitch.control.channel import codec
from appswitch.control.channel.codec import Message
from appswitch.linux.sockets.fd_passing import skip
from appswitch.linux.storage import reserve
from appswitch.switch.backoff import Throttle
from appswitch.switch.supervisor.children.forks import Forks, OnExit
from appswitch.switch.supervisor.responses import Responses

log = logging.getLogger("appswitch.supervisor")

_PID = struct.Struct("=Q")
#: The number of process IDs in the ring. The oldest that no longer runs is overwritten.
_RING_SIZE = 4096
#: This many retired workers' IDs stay in the ring, because their connections may still be in listeners' queues.
_MAX_RETIRED_PIDS = 512

#: The number of messages that are read from one child in one turn of the loop.
_BATCH = 64


class PidRing:
    """A shared file with the process IDs of the last 4,096 workers, 8 bytes each.

    Workers use it to recognize connections that the switch itself made (SO_PEERCRED). Old IDs stay, because a socket
    keeps the ID of its creator for life. On-demand workers reuse each other's slots, so as not to evict the others.
    """

    def __init__(self, count: int = 0) -> None:
        """Continue a ring to which `count` IDs have been added."""
        self.count, self._fd = count, -1
        self._slots: dict[int, int] = {}
        self._retired: deque[int] = deque()

    def open(self, path: str) -> None:
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        reserve(self._fd, _RING_SIZE * _PID.size)

    def add(self, pid: int, running: Container[int] = ()) -> None:
        """Add an ID in place of the oldest one that is not `running`."""
        if len(self._retired) > _MAX_RETIRED_PIDS:
            slot = self._retired.popleft()
        else:
            while self._pid_at(slot := self.count % _RING_SIZE) in running:
                self.count += 1
            self.count += 1
            if slot in self._retired:
                self._retired.remove(slot)
        os.pwrite(self._fd, _PID.pack(pid), slot * _PID.size)
        self._slots[slot] = pid

    def _pid_at(self, slot: int) -> int:
        return int(_PID.unpack(os.pread(self._fd, _PID.size, slot * _PID.size))[0])

    def retire(self, pid: int) -> None:
        """Allow the slot of a worker that exits because it is idle to be reused."""
        for slot in [slot for slot, each in self._slots.items() if each == pid]:
            del self._slots[slot]
            self._retired.append(slot)


class _Unsent(NamedTuple):
    """A queued message. Sending it does not close its descriptors."""

    program: int  # the number of the program that it is about, or 0
    data: bytes
    fds: list[int]


@dataclass(eq=False, repr=False)
class Child:
    """The slot for one role (the relay, a worker): its current process, and the messages that are queued for it.

    `name` is the process name that ps(1) shows. The process runs `body` with its end of the channel, and gets
    `death_signal` when the supervisor dies. One that `outlives_supervisor` then first finishes its work.
    """

    role: str
    name: str
    _body: Callable[[socket.socket], NoReturn]
    death_signal: signal.Signals = signal.SIGTERM
    outlives_supervisor: bool = False
    #: The supervisor's descriptors that stay open in the process.
    inherited: tuple[int, ...] = ()
    pid: int = 0
    pidfd: int = -1
    killed: bool = False
    #: Whether the watchdog has killed it.
    has_stalled: bool = False
    #: True if the process was asked to exit, so that its exit does not count as a crash.
    exit_expected: bool = False
    #: The monotonic time at which it was last restarted to free memory.
    recycled_at: float = float("-inf")
    channel: socket.socket | None = None
    throttle: Throttle = field(default_factory=Throttle)
    responses: Responses = field(default_factory=Responses)
    #: Why the last fork failed, until one succeeds.
    start_error: str = ""
    _queue: deque[_Unsent] = field(default_factory=deque)

    @property
    def alive(self) -> bool:
        return self.pid != 0

    @property
    def serving(self) -> bool:
        """Whether the process is running and not about to exit."""
        return self.channel is not None and not self.exit_expected and not self.killed

    def start(self, forks: Forks, on_exit: OnExit) -> None:
        """Start the process. Raises OSError if the fork fails."""
        parent_end, child_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_CLOEXEC, 0)
        with child_end:
            parent_end.setblocking(False)
            try:
                self.pid, self.pidfd = forks.spawn(
                    self.name,
                    lambda: self._body(child_end),
                    [child_end.fileno(), *self.inherited],
                    self.death_signal,
                    on_exit,
                )
            except BaseException:
                parent_end.close()
                raise
        self.channel = parent_end
        self.start_error = ""
        self.responses.reset()

    def reset(self) -> list[int]:
        """Reset the slot after the process has exited, and return the descriptors to close."""
        fds = self.hang_up()
        self.pid, self.pidfd, self.killed, self.exit_expected = 0, -1, False, False
        self.has_stalled = False
        self.responses.reset()
        return fds

    def kill(self) -> None:
        if self.alive:
            signal.pidfd_send_signal(self.pidfd, signal.SIGKILL)
            self.killed = True

    def request_exit(self) -> None:
        """Make the process exit without that counting as a crash. It is replaced at once if it is still needed."""
        self.exit_expected = True
        self.signal_exit()

    def signal_exit(self) -> None:
        """Send the signal that the supervisor's death would send."""
        if self.alive:
            signal.pidfd_send_signal(self.pidfd, self.death_signal)

    def end_input(self) -> None:
        """Like `hang_up`, but the child can still send its last messages."""
        self._queue.clear()
        self.exit_expected = True
        if self.channel is not None:
            self.channel.shutdown(socket.SHUT_WR)

    def hang_up(self) -> list[int]:
        """Shut the channel down, which makes the child exit. Return the descriptors to close."""
        self._queue.clear()
        if self.channel is None:
            return []
        with suppress(OSError):  # the child has exited
            self.channel.shutdown(socket.SHUT_RDWR)  # closing is not enough: the keeper process has a copy
        fd = self.channel.detach()
        self.channel = None
        return [fd]

    def abandon(self) -> None:
        """Release the channel without closing it, in a forked process."""
        if self.channel is not None:
            self.channel.detach()
            self.channel = None

    def send(self, number: int, message: Message) -> bool:
        """Send or queue a message about program `number`. Return whether any message is still queued."""
        if self.channel is None:
            return False
        self._queue.append(_Unsent(number, *codec.encode(message)))
        return self.flush()

    def forget_program(self, number: int) -> None:
        """Drop the queued messages about a program whose descriptors are about to be closed."""
        self._queue = deque(unsent for unsent in self._queue if unsent.program != number)

    def flush(self) -> bool:
        """Send the queued messages, and return whether any are left."""
        while self._queue and self.channel is not None:
            _, data, fds = self._queue[0]
            try:
                codec.send_encoded(self.channel, data, fds)
            except BlockingIOError, InterruptedError:
                return True
            except OSError as error:
                # ETOOMANYREFS: too many descriptors are in flight until the child reads some.
                if error.errno in (errno.ENOBUFS, errno.ETOOMANYREFS, errno.ENOMEM, errno.EMFILE, errno.ENFILE):
                    return True
                self._queue.clear()  # the child is exiting, and its replacement gets the whole state
                return False
            self._queue.popleft()
        return False


def receive(channel: socket.socket, role: str) -> Iterator[Message]:
    """Yield a child's pending messages. Raises EOFError if it has closed its channel.

    A message is only dequeued after it was handled, so a crash can repeat it but not lose it. Its `fds` are empty if
    there was no room for all of them.
    """
    for _ in range(_BATCH):
        try:
            message = codec.receive(channel, socket.MSG_DONTWAIT | socket.MSG_PEEK)
        except BlockingIOError:
            return
        except codec.MissingDescriptors as error:
            log.error("no file descriptor is left for a socket of %s: raise the limit of open files", role)
            if error.remainder is None:
                skip(channel)
                continue
            message = error.remainder
        except codec.InvalidMessage as error:
            log.error("invalid message from %s: %s", role, error)
            skip(channel)
            continue
        try:
            yield message
        finally:
            if channel.fileno() >= 0:
                skip(channel)


def receive_remaining(channel: socket.socket, role: str) -> Iterator[Message]:
    """Yield all the messages that a child sent before it exited."""
    received = True
    with suppress(EOFError):
        while received:
            received = False
            for item in receive(channel, role):
                received = True
                yield item
