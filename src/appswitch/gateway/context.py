"""State shared by all parts of the gateway process: the service table, event loop, cluster keys and connections."""

import _socket
import logging
import resource
import socket
from collections.abc import Callable
from glob import glob
from typing import Any

from appswitch.gateway import limits
from appswitch.gateway.limits import Direction
from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Callback
from appswitch.linux.process import credentials, vitals
from appswitch.linux.sockets import sock_diag
from appswitch.linux.sockets.tcp import socket_of
from appswitch.model.cluster.gateway import GatewaySettings
from appswitch.model.policy.party import Party
from appswitch.peer.backlog_waiters import BacklogWaiters
from appswitch.peer.balancer import OpenConnections
from appswitch.peer.header.refused import HeaderRefused
from appswitch.peer.hosts import Hosts
from appswitch.table.store import Table
from appswitch.table.telemetry.counters import INTERNAL_ERRORS, Counters
from appswitch.table.telemetry.outcomes import Outcomes

log = logging.getLogger("appswitch.gateway")


class GatewayLoop(EventLoop):
    """An event loop that survives an exception in a callback, so that other connections continue."""

    def __init__(self, counters: Counters) -> None:
        super().__init__()
        self._counters = counters
        #: Called when a callback has failed for lack of descriptors.
        self.on_shortage: Callback = lambda: None

    def call(self, function: Callable[..., object], *args: int) -> None:
        try:
            function(*args)
        except Exception as error:
            log.exception("error in the gateway; continuing")
            if vitals.is_shortage(error):
                self.on_shortage()
            else:
                self._counters.add(INTERNAL_ERRORS)


class Context:
    """The gateway's shared state. Creating it raises the process's limit of open files to the hard limit."""

    def __init__(self, settings: GatewaySettings, table: Table, counters: Counters) -> None:
        self.settings, self.table, self.counters = settings, table, counters
        self.outcomes = Outcomes(table, counters.add)
        self.loop = GatewayLoop(counters)
        self.hosts = Hosts()
        # Counts each instance's open connections for load balancing, from the kernel and from the workers' files.
        self.connections = OpenConnections(sock_diag.open_socket(), set, lambda: glob("state/ends-*"))
        max_fds = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (max_fds, max_fds))
        self.backlog_waiters = BacklogWaiters(self.loop)

        def direction(name: str, direction_limits: limits.DirectionLimits) -> Direction:
            remedy = "raise --gateway-connections"
            if direction_limits.connections < settings.connections:
                remedy = f"raise the switch's limit of {max_fds} open files"
            return Direction(name, direction_limits, remedy, self.loop, counters)

        ingress_limits, egress_limits = limits.divide(settings, max_fds)
        self.ingress, self.egress = direction("ingress", ingress_limits), direction("egress", egress_limits)

    @property
    def rule_prefix(self) -> str:
        """The prefix for the rule of a denial, which tells the user which host denied the connection."""
        return f"gateway {self.hosts.node.host}: "

    def acceptor(
        self,
        listener: socket.socket,
        admit: Callable[[_socket.socket, str, int], None],
        on_shutdown: Callback = lambda: None,
    ) -> Acceptor:
        """Return an acceptor that passes each connection to `admit`, with the peer's address and port."""

        def on_accept(fd: int, peer: Any) -> None:
            admit(socket_of(fd), *peer[:2])

        return Acceptor(self.loop, listener.fileno(), on_accept, _log_exhaustion, on_shutdown=on_shutdown)

    def wait(
        self, sock: _socket.socket, events: int, on_ready: Callback, timeout: float, on_timeout: Callback
    ) -> Callable[[], None]:
        """Call `on_ready` on socket events, or `on_timeout` after `timeout` seconds. Return a function to stop both."""
        self.loop.watch(sock.fileno(), events, lambda _: on_ready())
        timer = self.loop.call_later(timeout, on_timeout)

        def stop() -> None:
            self.loop.cancel(timer)
            self.loop.forget(sock.fileno())

        return stop

    def deny(self, client: Party, service: str, destination: bytes, port: int, rule: str) -> str:
        """Record a denied connection. Return the rule, prefixed with this gateway's name."""
        rule = self.rule_prefix + rule
        self.outcomes.denied(client, service, (destination, port), rule)
        return rule


def _log_exhaustion(error: OSError) -> None:
    log.warning("clients are waiting, because the gateway cannot accept them: %s", error.strerror)


def log_rejection(reason: HeaderRefused) -> None:
    log.info("a connection to the gateway was reset: %s", reason)


def outbound_socket(address: str, kind: int, uid: int | None) -> socket.socket:
    """Return a non-blocking socket, owned by `uid` if possible so that its firewall rules apply. Raises OSError."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    owner = credentials.SocketOwner(uid) if uid else None
    return credentials.create_as(owner, lambda: socket.socket(family, kind | socket.SOCK_NONBLOCK))
