"""Connects a pod to a pod of another node directly, and over the pod network if that node's ports cannot be reached.

The two paths need sockets of different network namespaces, so the connect runs in the background. Once the direct path
has worked, connects to that destination take the usual, faster way for a while. A `Choice` is one thing to try.
"""

from __future__ import annotations

import _socket
import errno
import socket
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import chain, islice

from appswitch.linux.events.timers import Timer
from appswitch.linux.sockets import sockaddr
from appswitch.model.routing.cluster_ip import Choice
from appswitch.model.routing.results import ByEngine, Direct, DirectFirst, Reach
from appswitch.model.service import Service
from appswitch.peer.dialer import CONNECT_TIMEOUT
from appswitch.peer.handoff import Note
from appswitch.trap.network import HOST_NETWORK
from appswitch.trap.sockets import apply_options
from appswitch.trap.transports import egress, remote
from appswitch.trap.transports.attempt import Attempt, flow_of, raw_connect
from appswitch.trap.transports.background import BackgroundConnect, DetachedConnect

#: Seconds for which a direct connection that has succeeded vouches for the next ones.
_TRUSTED_FOR = 2.0
#: The errors after which the next choice is tried. A reset is not one: that is how the server's node denies a client.
_UNREACHABLE = (errno.ETIMEDOUT, errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.ENETUNREACH, errno.EPERM, errno.EACCES)


def connect(attempt: Attempt, decision: DirectFirst, ordered: Sequence[Service], note: Note) -> None:
    """Connect to the instances in order, and then to the next endpoints of a ClusterIP. Raises Failure."""
    port = note.server_port
    if not attempt.worker.blocked_hosts.should_try(ordered[0].host):
        _, (address, _, by_engine), *_ = _both_paths(decision, ordered[:1], port)
        assert isinstance(by_engine, ByEngine)
        attempt.cluster_ip = attempt.cluster_ip or (decision.destination, port)
        egress.connect(attempt, address, port, attempt.flow(address, port).decided(by_engine))
        return
    others = (
        _both_paths(each.decision, each.decision.instances, each.port)
        if isinstance(each.decision, DirectFirst)
        else [each]
        for each in attempt.fallbacks
    )
    choices = chain(_both_paths(decision, ordered, port), chain.from_iterable(others))
    limited = list(islice(choices, 2 * (1 + remote.MAX_FALLBACKS)))
    FallbackConnect(BackgroundConnect.begin(attempt, note), limited, attempt.started_at, decision).start()


def _both_paths(decision: DirectFirst, rows: Sequence[Service], port: int) -> Iterator[Choice]:
    for row in rows:
        index = decision.instances.index(row)
        verdict = decision.verdicts[index]
        yield Choice(decision.destination, port, replace(decision, instances=[row], verdicts=[verdict]))
        yield Choice(decision.pod_addresses[index], port, ByEngine(decision.client, verdict, row.label or ""))


class FallbackConnect(DetachedConnect):
    """Tries the choices in order on behalf of `outer`. The first is part of the cached `decision`."""

    def __init__(
        self, outer: DetachedConnect, choices: list[Choice], started_at: int, decision: DirectFirst | None = None
    ) -> None:
        super().__init__(outer.worker, outer.program, outer.end)
        self._outer, self._started_at, self._decision = outer, started_at, decision
        self._choices = [each for each in choices if isinstance(each.decision, Reach | ByEngine | Direct)]
        self._index = -1
        self._timer = Timer(self.worker.events, self._on_timeout)
        outer.abort = self._give_up

    def start(self) -> None:
        """Start the next choice."""
        self._index += 1
        address, port, decision = self._choices[self._index]
        if self._index + 1 < len(self._choices):
            self._timer.start(CONNECT_TIMEOUT)
        if self._index and self._failed_host() is None:  # the caller has recorded the first one
            self.worker.flows.audit_decision(decision, self.program.number, (address, port))
        if isinstance(decision, Reach):
            remote.dial(self, decision, port, decision.instances, self._started_at)
            return
        try:
            self._connect_by_engine(address, port)
        except OSError as error:
            self.fail(error.errno or errno.ENOBUFS)

    def succeed(self, real: _socket.socket) -> None:
        self._end_choice(0)
        _, port, decision = self._choices[self._index]
        blocked, cached = self.worker.blocked_hosts, self._decision
        if isinstance(decision, Reach):
            blocked.discard(decision.instances[0].host)
        elif host := self._failed_host():
            blocked.add(host)
        if cached is not None and self._index == 0:
            needs_python = any(row.host in blocked for row in cached.instances) or any(
                each.audit for each in cached.verdicts
            )
            if not needs_python:
                undo = self.worker.decisions.drop_fallback(self.program, port, cached)
                self.worker.events.call_later(_TRUSTED_FOR, undo)
        self._outer.succeed(real)

    def fail(self, code: int) -> None:
        self._end_choice(code)
        if code in _UNREACHABLE and self._index + 1 < len(self._choices):
            self.start()
        else:
            self._outer.fail(code)

    def _failed_host(self) -> str | None:
        """Return the node whose direct path the current choice replaces, if it does."""
        previous = self._choices[self._index - 1].decision if self._index else None
        return previous.instances[0].host if isinstance(previous, DirectFirst) else None

    def _end_choice(self, code: int) -> None:
        self._timer.cancel()
        self.abort = lambda: None
        address, port, decision = self._choices[self._index]
        if isinstance(decision, ByEngine | Direct):  # the dialer records the others
            flow = flow_of(self.worker, self.program, address, port).decided(decision)
            self.worker.flows.add(flow.ended(code), self._started_at)

    def _on_timeout(self) -> None:
        self.abort()
        self.fail(errno.ETIMEDOUT)

    def _give_up(self) -> None:
        self._timer.cancel()
        self.abort()

    def _connect_by_engine(self, address: bytes, port: int) -> None:
        """Start connecting over the engine's network. Raises OSError."""
        network = self.program.network
        events = self.worker.events
        family = self.end.family
        if network is HOST_NETWORK or network.is_filtered():  # rules may match the caller, who is unknown here
            raise ConnectionRefusedError(errno.ECONNREFUSED, "the engine's network cannot be used")
        with network.entered():
            sock = _socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        with suppress(OSError):
            apply_options(sock, self.end.options)
            sock.bind(("", self.end.local[1]))  # the port that the program sees as its own, unless that is taken
        if (code := raw_connect(sock.fileno(), sockaddr.encode(family, address, port))) not in (0, errno.EINPROGRESS):
            sock.close()
            raise OSError(code, "cannot connect")

        def close() -> None:
            events.unwatch(sock, handle)
            sock.close()

        def on_result(_events: int) -> None:
            if code := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                close()
                self.fail(code)
            else:
                events.unwatch(sock, handle)
                self.worker.counters.add("egress")
                self.succeed(sock)

        handle, self.abort = events.watch(sock.fileno(), on_result, egress.CONNECTED), close
