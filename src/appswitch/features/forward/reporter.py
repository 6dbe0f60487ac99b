"""Tells a forwarder's user, and the switch, which of its targets work.

At its start, `appswitch forward` fails for an unknown name or a denial, and warns of a service that is not up. For
that, it connects once to an outside target. A part with `outside` reports both through its health.
"""

import os
import select
import socket
from contextlib import suppress

from appswitch.features.forward.job import ForwardError, Job
from appswitch.features.forward.target import TargetStatus
from appswitch.linux.events.event_loop import EventLoop
from appswitch.model.options import health
from appswitch.util.text import diagnostics

_STDOUT = 1
_STDERR = 2


def print_stderr(message: str) -> None:
    """Print a line, unless that would block, because open connections must not wait for a reader."""
    with suppress(OSError):
        if select.select([], [_STDERR], [], 0)[1]:
            os.write(_STDERR, diagnostics.line(message))


def warn(message: str) -> None:
    print_stderr(diagnostics.warning(message))


class Reporter:
    """Prints the ports once each target has a status, and then the changes."""

    def __init__(self, loop: EventLoop, job: Job) -> None:
        self._loop = loop
        self._job = job
        self._failures: dict[int, str] = {}
        self._switch: socket.socket | None = None
        if job.tracks_health and (fd := os.environ.get(health.SOCKET_VARIABLE)):
            self._switch = socket.socket(fileno=int(fd))
            loop.watch(int(fd), select.EPOLLIN, self._send_health)

    @property
    def _has_started(self) -> bool:
        return len(self._failures) == len(self._job.forwards)

    def on_status(self, index: int, status: TargetStatus) -> None:
        """Record the status of a forward. Raises ForwardError for a mistake at the start."""
        had_started = self._has_started
        if status.is_mistake and self._job.is_strict and not had_started:
            raise ForwardError(status.failure)
        if status.failure and status.failure not in self._failures.values():
            warn(status.failure)
        elif self._failures.get(index) and not status.failure:
            print_stderr(f"{self._job.forwards[index].target} is reachable again")
        self._failures[index] = status.failure
        self._send_health()
        if self._has_started and not had_started:
            self._print_ports()

    def _print_ports(self) -> None:
        via = f" via {self._job.via}" if self._job.via else ""
        lines = [f"{self._job.name}:{each.local_port} -> {each.target}{via}\n" for each in self._job.forwards]
        with suppress(OSError):
            os.write(_STDOUT, "".join(lines).encode())

    def _send_health(self, events: int = 0) -> None:
        """Send the health, after a change, on request, or once the socket has room again."""
        if (switch := self._switch) is None:
            return
        failure = next(filter(None, self._failures.values()), "")
        try:
            if events & select.EPOLLIN and not switch.recv(1, socket.MSG_DONTWAIT):
                raise ConnectionResetError
            if self._has_started:
                switch.send(health.encode_report(failure), socket.MSG_DONTWAIT)
            self._loop.change(switch.fileno(), select.EPOLLIN)
        except BlockingIOError:
            self._loop.change(switch.fileno(), select.EPOLLIN | select.EPOLLOUT)
        except OSError:  # the switch has gone, and open connections continue
            self._loop.forget(switch.fileno())
            self._switch = None
