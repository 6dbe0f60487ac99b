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
from enum import Enum, auto
from itertools import chain, islice

from appswitch.linux.events.timers import Timer
from appswitch.linux.sockets import sockaddr
from appswitch.model.address import pack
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


class FallbackState(Enum):
    """The path that a `FallbackConnect` is trying.

    `start` leaves NEW for the state of the first choice. If a choice cannot be reached, or takes longer than
    CONNECT_TIMEOUT, the next one starts:

        DIRECT -> POD_NETWORK                             for the same pod
        DIRECT -> DIRECT, BY_ENGINE                       for the next endpoint, if the server has no pod address
        POD_NETWORK, BY_ENGINE -> DIRECT, BY_ENGINE       for the next instance or endpoint

    A success, any other error, the failure of the last choice, or the program's giving up leads to FINISHED. A success
    in POD_NETWORK marks the node as blocked, so that later connects skip DIRECT. One in DIRECT removes that mark.
    """

    NEW = auto()
    #: Dialling the real port on the instance's node.
    DIRECT = auto()
    #: Connecting to the pod's own address, after its node could not be reached.
    POD_NETWORK = auto()
    #: Connecting to an endpoint that only the engine's network reaches.
    BY_ENGINE = auto()
    FINISHED = auto()


class FallbackConnect(DetachedConnect):
    """Tries the choices in order on behalf of `outer`. The first is part of the cached `decision`."""

    def __init__(
        self, outer: DetachedConnect, choices: list[Choice], started_at: int, decision: DirectFirst | None = None
    ) -> None:
        super().__init__(outer.worker, outer.program, outer.end)
        self.state = FallbackState.NEW
        self._outer = outer
        self._started_at = started_at
        self._decision = decision
        self._choices = [each for each in choices if isinstance(each.decision, Reach | ByEngine | Direct)]
        self._index = -1
        #: The node of the latest choice in the state DIRECT.
        self._node = ""
        self._timer = Timer(self.worker.events, self._on_timeout)
        outer.abort = self._give_up

    def start(self) -> None:
        """Start the next choice."""
        self._index += 1
        address, port, decision = self._choices[self._index]
        if self._index + 1 < len(self._choices):
            self._timer.start(CONNECT_TIMEOUT)
        self.state = self._state_of_choice()
        if self._index and self.state is not FallbackState.POD_NETWORK:  # the caller has recorded the first one
            self.worker.flows.audit_decision(decision, self.program.number, (address, port))
        if isinstance(decision, Reach):
            self._node = decision.instances[0].host
            remote.dial(self, decision, port, decision.instances, self._started_at)
            return
        try:
            self._connect_by_engine(address, port)
        except OSError as error:
            self.fail(error.errno or errno.ENOBUFS)

    def succeed(self, real: _socket.socket) -> None:
        self._end_choice(0)
        if self.state is FallbackState.DIRECT:
            self.worker.blocked_hosts.discard(self._node)
        elif self.state is FallbackState.POD_NETWORK and self._node:
            self.worker.blocked_hosts.add(self._node)
        if self._decision is not None and self._index == 0:
            self._trust_direct_path(self._decision)
        self.state = FallbackState.FINISHED
        self._outer.succeed(real)

    def fail(self, code: int) -> None:
        self._end_choice(code)
        if code in _UNREACHABLE and self._index + 1 < len(self._choices):
            self.start()
        else:
            self.state = FallbackState.FINISHED
            self._outer.fail(code)

    def _state_of_choice(self) -> FallbackState:
        if isinstance(self._choices[self._index].decision, Reach):
            return FallbackState.DIRECT
        if self._index and isinstance(self._choices[self._index - 1].decision, DirectFirst):
            return FallbackState.POD_NETWORK
        return FallbackState.BY_ENGINE

    def _trust_direct_path(self, cached: DirectFirst) -> None:
        """Let the next connects take the usual way, unless one may need the fallback or an audit entry."""
        if any(row.host in self.worker.blocked_hosts for row in cached.instances):
            return
        if not any(verdict.audit for verdict in cached.verdicts):
            undo = self.worker.decisions.drop_fallback(self.program, self._choices[0].port, cached)
            self.worker.events.call_later(_TRUSTED_FOR, undo)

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
        self.state = FallbackState.FINISHED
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
                self.end.local = pack(sock.getsockname()[0].partition("%")[0]), self.end.local[1]
                self.succeed(sock)

        handle = events.watch(sock.fileno(), on_result, egress.CONNECTED)
        self.abort = close
