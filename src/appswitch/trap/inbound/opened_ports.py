"""Accepts clients at the ports of `--open`, and passes them to `opened_arrivals`.

The supervisor binds such a port and listens. Every worker with a program that opened it accepts there, for all names.
"""

from __future__ import annotations

import errno
from dataclasses import dataclass, field

from appswitch.linux.view import View, release, view
from appswitch.model.exposure import Place
from appswitch.trap.backlog_waiters import RETRY
from appswitch.trap.inbound.opened_arrivals import OpenedArrivals
from appswitch.trap.worker import Worker

#: Connections accepted in one turn of the loop, so that a flood does not delay programs.
_BATCH = 64
_EXHAUSTED = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)


@dataclass(slots=True)
class _Port:
    place: Place
    sock: View
    programs: set[int] = field(default_factory=set)
    handle: int = 0


class OpenedPorts:
    """Those of one worker's programs."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._ports: dict[Place, _Port] = {}
        self.arrivals = OpenedArrivals(worker)

    def add(self, number: int, place: Place, fd: int) -> None:
        """Takes over `fd`. It replaces an earlier socket, which the supervisor may have shut down and bound anew."""
        port = _Port(place, view(fd), {number})
        if (earlier := self._ports.get(place)) is not None:
            port.programs |= earlier.programs
            self._close(earlier)
        self._ports[place] = port
        self._watch(port)

    def forget(self, number: int) -> None:
        """The program has ended. Clients that were accepted already may be another's, and stay."""
        for port in list(self._ports.values()):
            port.programs.discard(number)
            if not port.programs:
                self._close(port)

    def program_at(self, host_port: int) -> int | None:
        """Any program of this worker that has opened the port."""
        return next((min(port.programs) for port in self._ports.values() if port.place.host_port == host_port), None)

    def _close(self, port: _Port) -> None:
        del self._ports[port.place]
        self._worker.events.unwatch(port.sock, port.handle)
        release(port.sock)

    def _watch(self, port: _Port) -> None:
        if self._ports.get(port.place) is port:
            port.handle = self._worker.events.watch(port.sock.fileno(), lambda _: self._accept(port))

    def _accept(self, port: _Port) -> None:
        events = self._worker.events
        for _ in range(_BATCH):
            try:
                fd, _address = port.sock._accept()  # type: ignore[attr-defined]
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno == errno.EINVAL:  # shut down: its last program has ended
                    events.unwatch(port.sock, port.handle)
                    return
                if error.errno in _EXHAUSTED:
                    events.unwatch(port.sock, port.handle)
                    events.call_later(RETRY, lambda: self._watch(port))
                    return
            else:
                self.arrivals.admit(fd)
