"""Accepts clients at the ports of `--open`, and passes them to `opened_arrivals`.

The supervisor binds such a port and listens. Every worker with a program that opened it accepts there, for all names.
"""

from __future__ import annotations

import os
from dataclasses import dataclass

from appswitch.linux.acceptor import Acceptor
from appswitch.model.exposure import PublishedSocket
from appswitch.trap.inbound.opened_arrivals import OpenedArrivals
from appswitch.trap.worker import Worker


@dataclass(slots=True)
class _Port:
    endpoint: PublishedSocket
    acceptor: Acceptor
    programs: set[int]


class OpenedPorts:
    """The ports that this worker's programs have opened."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._ports: dict[PublishedSocket, _Port] = {}
        self.arrivals = OpenedArrivals(worker)

    def add(self, number: int, endpoint: PublishedSocket, fd: int) -> None:
        """Take ownership of `fd` for program `number`. It replaces an earlier socket, which may have been shut down."""
        acceptor = Acceptor(
            self._worker.events, fd, lambda new, _: self.arrivals.admit(new), self._worker.handle_fd_shortage
        )
        port = _Port(endpoint, acceptor, {number})
        if (earlier := self._ports.get(endpoint)) is not None:
            port.programs |= earlier.programs
            self._close(earlier)
        self._ports[endpoint] = port
        acceptor.start()

    def forget(self, number: int) -> None:
        """Remove a program that has exited. Accepted clients stay, because they may be for another program."""
        for port in list(self._ports.values()):
            port.programs.discard(number)
            if not port.programs:
                self._close(port)

    def program_at(self, host_port: int) -> int | None:
        """Return any program of this worker that has opened the port."""
        return next((min(port.programs) for port in self._ports.values() if port.endpoint.host_port == host_port), None)

    def _close(self, port: _Port) -> None:
        del self._ports[port.endpoint]
        port.acceptor.stop()
        os.close(port.acceptor.fd)
