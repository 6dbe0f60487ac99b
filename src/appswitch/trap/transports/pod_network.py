"""Connects a pod to a pod of another node directly, and over the pod network if that node's ports cannot be reached.

The two paths need sockets of different network namespaces, so the connect runs in the background. Once the direct path
has worked, connects to that destination take the usual, faster way for a while. A `Choice` is one thing to try.
"""

import _socket
import errno
from collections.abc import Iterator, Sequence
from dataclasses import replace
from enum import Enum, auto
from itertools import chain, islice

from appswitch.linux.events.timers import Timer
from appswitch.model.routing.cluster_ip import Choice
from appswitch.model.routing.results import ByEngine, Direct, DirectFirst, Reach
from appswitch.model.service import Service
from appswitch.peer.dialer import CONNECT_TIMEOUT
from appswitch.trap.transports import detached_egress, remote
from appswitch.trap.transports.attempt import Attempt
from appswitch.trap.transports.background import BackgroundConnect, Connect
from appswitch.trap.transports.detached import DetachedConnect

#: Seconds for which a direct connection that has succeeded vouches for the next ones.
_TRUSTED_FOR = 2.0
#: The errors after which the next choice is tried. A reset is not one: that is how the server's node denies a client.
_UNREACHABLE = (errno.ETIMEDOUT, errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.ENETUNREACH, errno.EPERM, errno.EACCES)


def connect(client: Connect, decision: DirectFirst, ordered: Sequence[Service], port: int) -> None:
    """Connect to the instances in order, and then to the next endpoints of a ClusterIP. Raises Failure."""
    others = (
        _both_paths(each.decision, each.decision.instances, each.port)
        if isinstance(each.decision, DirectFirst)
        else [each]
        for each in client.next_endpoints
    )
    choices = chain(_both_paths(decision, ordered, port), chain.from_iterable(others))
    limited = list(islice(choices, 2 * (1 + remote.MAX_FAILOVERS)))
    addresses = client.addresses_for(decision, port)
    outer = BackgroundConnect.begin(client, addresses) if isinstance(client, Attempt) else client
    PodConnect(outer, limited, decision).start()


def route_to(decision: DirectFirst, row: Service) -> tuple[bytes, ByEngine]:
    """Return an instance's address on the pod network, and the decision to connect there."""
    index = decision.instances.index(row)
    return decision.pod_addresses[index], ByEngine(decision.client, decision.verdicts[index], row.label or "")


def _both_paths(decision: DirectFirst, rows: Sequence[Service], port: int) -> Iterator[Choice]:
    for row in rows:
        pod, by_engine = route_to(decision, row)
        yield Choice(decision.destination, port, replace(decision, instances=[row], verdicts=[by_engine.verdict]))
        yield Choice(pod, port, by_engine)


class PodPath(Enum):
    """The path that a `PodConnect` is trying.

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


class PodConnect(DetachedConnect):
    """Tries the choices in order on behalf of `outer`. The first is part of the cached `decision`."""

    def __init__(self, outer: DetachedConnect, choices: list[Choice], decision: DirectFirst) -> None:
        super().__init__(outer.worker, outer.program, outer.end, outer.started_at)
        self.called_by = outer.called_by
        self.state = PodPath.NEW
        self._outer = outer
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
        if self._index and self.state is not PodPath.POD_NETWORK:  # the caller has recorded the first one
            self.worker.flows.audit_decision(decision, self.program.number, (address, port))
        if isinstance(decision, Reach):
            self._node = decision.instances[0].host
            if code := remote.dial(self, decision, port, decision.instances):
                self.fail(code)
        else:
            assert isinstance(decision, ByEngine | Direct)
            detached_egress.dial(self, address, port, self.flow(address, port).decided(decision))

    def succeed(self, real: _socket.socket) -> None:
        self._end_choice()
        if self.state is PodPath.DIRECT:
            self.worker.blocked_hosts.discard(self._node)
        elif self.state is PodPath.POD_NETWORK and self._node:
            self.worker.blocked_hosts.add(self._node)
        if self._index == 0:
            self._trust_direct_path(self._decision)
        self.state = PodPath.FINISHED
        self._outer.kind = self.kind
        self._outer.succeed(real)

    def fail(self, code: int) -> None:
        self._end_choice()
        if code in _UNREACHABLE and self._index + 1 < len(self._choices):
            self.start()
        else:
            self.state = PodPath.FINISHED
            self._outer.fail(code)

    def _state_of_choice(self) -> PodPath:
        if isinstance(self._choices[self._index].decision, Reach):
            return PodPath.DIRECT
        if self._index and isinstance(self._choices[self._index - 1].decision, DirectFirst):
            return PodPath.POD_NETWORK
        return PodPath.BY_ENGINE

    def _trust_direct_path(self, cached: DirectFirst) -> None:
        """Let the next connects take the usual way, unless one may need the pod network or an audit entry."""
        if any(row.host in self.worker.blocked_hosts for row in cached.instances):
            return
        if not any(verdict.audit for verdict in cached.verdicts):
            undo = self.worker.decisions.trust_direct_path(self.program, self._choices[0].port, cached)
            self.worker.events.call_later(_TRUSTED_FOR, undo)

    def _end_choice(self) -> None:
        self._timer.cancel()
        self.abort = lambda: None

    def _on_timeout(self) -> None:
        self.abort()
        self.fail(errno.ETIMEDOUT)

    def _give_up(self) -> None:
        self.state = PodPath.FINISHED
        self._timer.cancel()
        self.abort()
