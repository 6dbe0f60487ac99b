"""Tests whether the path to another host preserves the TCP option of our BPF hooks, and measures its clock offset.

Direct connections between hosts need both; the *fallback* goes through a worker. A probe connects as a program would,
to a port behind a *gate* (a BPF filter that checks the option), and the other host answers with its clock.
"""

import logging
import os
import select
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from appswitch.features.kernel import layout
from appswitch.features.kernel.hooks import Hooks, new_id
from appswitch.features.kernel.layout import U64, Gate, SocketState
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Timer
from appswitch.linux.isolation import program_cgroup
from appswitch.linux.sockets import tcp
from appswitch.model.address import ANY4
from appswitch.model.cluster.node import LocalNode

log = logging.getLogger("appswitch.compiler")

#: In seconds: a probe's timeout, the interval for a working path, and the longest backoff for a failing one.
TIMEOUT, INTERVAL, MAX_BACKOFF = 2.5, 60.0, 60.0
#: Seconds. It is short, because the other host lists its port just before its gates open.
_FIRST_RETRY = 0.1
_MAX_CONCURRENT = 8
#: A new clock offset replaces the old one only if they differ by more than this many nanoseconds.
_MAX_DRIFT = 200_000_000


class ProbePath(NamedTuple):
    """Another host's probe port, and its gate's id, which changes whenever the process that listens there starts."""

    address: str
    port: int
    id: int


@dataclass(slots=True)
class _PathState:
    """The state of one path. `offset` is its clock offset in nanoseconds, or None unless the last probe succeeded."""

    offset: int | None = None
    due: float = 0.0  # the time of the next probe
    failures: int = 0  # consecutive ones


class Probes:
    """Sends and answers probes, calling `on_result` after each. `own` is our probe listener's (port, gate id)."""

    def __init__(self, loop: EventLoop, hooks: Hooks, on_result: Callable[[], None]) -> None:
        self._loop, self._hooks, self._on_result = loop, hooks, on_result
        self.own: tuple[int, int] | None = None
        self._listener: socket.socket | None = None
        self._ports: tuple[int, int] | None = None
        self._results: dict[ProbePath, _PathState] = {}
        self._idle_sockets: list[socket.socket] = []
        self._running: set[ProbePath] = set()
        self._timer = Timer(loop, self._start_due)
        for port, gate in hooks.gates().items():
            if gate.kind == layout.PROBE_GATE:  # left by the previous compiler process
                hooks.remove_gate(port)

    @property
    def has_untried(self) -> bool:
        """Whether any path has neither succeeded nor failed twice yet."""
        return any(result.offset is None and result.failures < 2 for result in self._results.values())

    def join(self, node: LocalNode) -> None:
        """Open or close the probe listener, to match this host's cluster membership and port range."""
        if self._listener is not None and self.own and (not node.host or node.port_range != self._ports):
            self._hooks.remove_gate(self.own[0])
            self._loop.forget(self._listener.fileno())
            self._listener.close()
            self._listener = self.own = None
        if self._listener is None and node.host:
            listener = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
            gate = Gate(new_id(), kind=layout.PROBE_GATE)
            try:
                port = self._hooks.listen(listener, SocketState(), gate, 1024, "0.0.0.0", node.port_range)
            except OSError as error:
                listener.close()
                log.error("no port for other hosts' probes (%s), so they use the fallback", error.strerror)
                return
            self._listener, self._ports, self.own = listener, node.port_range, (port, gate.id)
            self._loop.watch(listener.fileno(), select.EPOLLIN, partial(_answer, listener))

    def set_paths(self, paths: set[ProbePath]) -> dict[ProbePath, int]:
        """Probe exactly these paths from now on. Return the clock offsets of those that work."""
        self._results = {path: self._results.get(path) or _PathState() for path in paths}
        self._start_due()
        return {path: result.offset for path, result in self._results.items() if result.offset is not None}

    def recheck(self, address: str) -> None:
        """Probe a host again now, because a connection to it has failed and the path may have changed."""
        for path, result in self._results.items():
            if path.address == address and result.offset is not None:
                result.due = 0.0
        self._start_due()

    def _start_due(self) -> None:
        now = time.monotonic()
        waiting = sorted((result.due, path) for path, result in self._results.items() if path not in self._running)
        for due, path in waiting:
            if due > now:
                self._timer.start(due - now)
                return
            if len(self._running) < _MAX_CONCURRENT:
                self._start(path)

    def _start(self, path: ProbePath) -> None:
        self._running.add(path)
        try:
            sock = self._idle_sockets.pop() if self._idle_sockets else self._new_sockets()
        except OSError as error:
            log.error("cannot probe other hosts (%s), so connections to them use the fallback", error.strerror)
            self._loop.call_later(0, partial(self._finish, path, None))
            return

        def done(_events: int = 0) -> None:
            self._loop.cancel(timer)
            self._loop.forget(sock.fileno())
            offset = None
            with suppress(OSError):
                if len(clock := sock.recv(U64.size)) == U64.size:
                    remote_ns = U64.unpack(clock)[0] % (1 << 62)  # so that any answer fits a signed 64-bit offset
                    offset = remote_ns - time.monotonic_ns()
            tcp.disconnect(sock)
            self._idle_sockets.append(sock)
            self._finish(path, offset)

        state = SocketState(local=ANY4, peer=ANY4, backend=path.id, role=layout.CLIENT, path=layout.REMOTE)
        self._hooks.set_state(sock, state)
        sock.connect_ex((path.address, path.port))
        timer = self._loop.call_later(TIMEOUT, done)
        self._loop.watch(sock.fileno(), select.EPOLLIN, done)

    def _new_sockets(self) -> socket.socket:
        """Refill the pool of probe sockets, and return one. They keep the hooks of the temporary cgroup."""
        with program_cgroup.entered(os.getpid()) as group:
            self._hooks.attach_for_probes(group)
            self._idle_sockets = [
                socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK) for _ in range(_MAX_CONCURRENT)
            ]
        return self._idle_sockets.pop()

    def _finish(self, path: ProbePath, offset: int | None) -> None:
        """Record a probe's clock offset, or its failure if that is None, and schedule the next probe."""
        self._running.discard(path)
        if (result := self._results.get(path)) is not None:
            if offset is None:
                if result.failures == 3:  # warn once, at the fourth failure in a row
                    log.warning("SYNs to %s lose their TCP option or are blocked: using the fallback", path.address)
                result.offset, result.failures = None, result.failures + 1
                result.due = time.monotonic() + min(MAX_BACKOFF, _FIRST_RETRY * 4 ** min(result.failures - 1, 6))
            else:
                if result.offset is None or abs(offset - result.offset) > _MAX_DRIFT:
                    result.offset = offset
                result.failures, result.due = 0, time.monotonic() + INTERVAL
        self._start_due()
        self._on_result()


def _answer(listener: socket.socket, _events: int) -> None:
    """Accept another host's probe, and send this host's clock."""
    with suppress(OSError), listener.accept()[0] as sock:
        sock.send(U64.pack(time.monotonic_ns()), socket.MSG_DONTWAIT)
