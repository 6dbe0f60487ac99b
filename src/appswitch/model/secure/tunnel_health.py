"""Decides whether the tunnel to another host is up, which failure keeps it down, and which tunnels to probe next.

`_EXPLANATIONS` has the meaning of each value that `members -o json` reports as `fault`.
"""

from collections.abc import Container, Mapping
from dataclasses import dataclass, replace
from enum import Enum, auto

from appswitch.model.secure.tunnel import DEVICES, MIN_MTU

STATES = UP, DOWN, UNKNOWN = "up", "down", "unknown"
#: The failures. With TCP_PORT, the tunnel itself is up. Those with REMOTE are on the other host.
UDP_PORT, TCP_PORT, FIREWALL, BLACK_HOLE, DEAD_HOST = "udp-port", "tcp-port", "firewall", "mtu", "host"
ROUTE, REMOTE_ROUTE, HUNG, REMOTE_HUNG = "route", "remote-route", "wireguard", "remote-wireguard"
#: A tunnel is down once two or more probes in a row have failed, over at least this many seconds.
GRACE_PERIOD = 10.0
#: The minimum number of seconds between two probes of a tunnel that works.
_PROBE_INTERVAL = 1.5
#: Seconds after a handshake at which WireGuard's session expires.
_SESSION_LIFETIME = 180.0
_MAX_URGENT_PROBES, _MAX_NAMES_LISTED = 16, 8

_HUNG_FIX = "end that process with `kill -9`, and the switch starts a new one"
_ROUTE_FIX = "find it with `ip route get {address}` and `ip rule`, and remove it"
#: The cause and the remedy of each failure.
_EXPLANATIONS = {
    UDP_PORT: ("UDP port {port} is blocked", "open it in both directions, on the hosts and between them"),
    TCP_PORT: (
        "TCP port {port} is blocked",
        "open it on the hosts and between them, or they miss new and removed members",
    ),
    FIREWALL: ("a firewall blocks traffic inside the tunnel", f"on both hosts, allow all traffic on {DEVICES}"),
    BLACK_HOLE: (
        "small packets pass, but large ones vanish (an MTU black hole)",
        f"make the path carry packets of at least {MIN_MTU + 80} bytes, or lower --tunnel-mtu",
    ),
    ROUTE: ("a foreign route on this host diverts its traffic", _ROUTE_FIX),
    REMOTE_ROUTE: ("a foreign route on the other host diverts its traffic", "run `appswitch doctor` there"),
    HUNG: ("wireguard-go hangs on this host", _HUNG_FIX),
    REMOTE_HUNG: ("wireguard-go hangs on the other host", f"there, {_HUNG_FIX}"),
    DEAD_HOST: (
        "the host does not answer at all",
        "check that it and its switch are up, and that the network reaches it",
    ),
}
FAILURES = tuple(_EXPLANATIONS)


class ProbeOutcome(Enum):
    """The result of a request to another switch."""

    ANSWERED = auto()
    REFUSED = auto()  # by a reset or by ICMP
    TIMED_OUT = auto()  # without a connection
    SILENT = auto()  # connected, but without an answer
    STALLED = auto()  # a small answer has arrived, but a full-size one has not


@dataclass(frozen=True)
class TunnelEnd:
    """What one host observes at its own end of a tunnel. The defaults are those of a healthy end."""

    is_routed: bool = True  # the route to the other host leads into the tunnel
    responds: bool = True  # WireGuard answers its control commands
    may_send: bool = True  # the host's firewall lets packets into the tunnel
    receives: bool = True  # WireGuard's packets from the other host arrive


@dataclass(frozen=True)
class TunnelEvidence:
    """The observations after a failed probe. `there` is healthy if the other host has not described its end."""

    inside: ProbeOutcome  # the probe through the tunnel
    outside: ProbeOutcome  # TLS beside the tunnel
    here: TunnelEnd = TunnelEnd()
    there: TunnelEnd = TunnelEnd()
    is_live: bool = False  # according to gossip


def is_handshake_incomplete(received: int, handshake_age: float) -> bool:
    """Return whether WireGuard has received bytes from a peer but has no session, as after handshakes that crossed."""
    return received > 0 and handshake_age > _SESSION_LIFETIME


def diagnose(evidence: TunnelEvidence) -> str:
    """Return the failure that explains a failed probe."""
    inside, here, there = evidence.inside, evidence.here, evidence.there
    for is_healthy, failure in (
        (here.is_routed, ROUTE),
        (here.responds, HUNG),
        (there.is_routed, REMOTE_ROUTE),
        (there.responds, REMOTE_HUNG),
        (inside != ProbeOutcome.STALLED, BLACK_HOLE),
    ):
        if not is_healthy:
            return failure
    is_running = evidence.outside == ProbeOutcome.ANSWERED
    if inside == ProbeOutcome.TIMED_OUT:
        if here.may_send and there.may_send and not (here.receives and there.receives):
            return UDP_PORT if is_running else DEAD_HOST
        return FIREWALL
    # A kernel has answered. It does so also for a switch that was killed or hangs, but then at both ports alike.
    has_stopped = inside == evidence.outside or (inside == ProbeOutcome.SILENT and not is_running)
    return DEAD_HOST if has_stopped and not evidence.is_live else FIREWALL


def explain(failure: str, port: object, address: str) -> tuple[str, str]:
    """Return a failure's cause and remedy. `port` is the other host's WireGuard port, and `address` in the tunnel."""
    cause, remedy = _EXPLANATIONS[failure]
    return cause.format(port=port), remedy.format(address=address)


def describe(failure: str, hosts: str, port: object, address: str) -> str:
    """Return a message of the form "problem: remedy" about the tunnel to `hosts`."""
    cause, remedy = explain(failure, port, address)
    effect = (
        f"the list of members cannot be sent to {hosts}" if failure == TCP_PORT else f"the tunnel to {hosts} is down"
    )
    return f"{effect}, because {cause}: {remedy}"


def describe_reports(reports: Mapping[str, object], port: int) -> list[str]:
    """Return messages for the failures that other hosts, given by name, report of their tunnels to this one."""
    messages = []
    for failure in (UDP_PORT, TCP_PORT, FIREWALL, BLACK_HOLE):  # the others concern one host, which sees them itself
        if hosts := sorted(host for host, reported in reports.items() if reported == failure):
            cause, remedy = explain(failure, port, "")
            way = (
                "send the list of members to this host" if failure == TCP_PORT else "reach this host through the tunnel"
            )
            messages.append(f"{', '.join(hosts[:_MAX_NAMES_LISTED])} cannot {way}, because {cause}: {remedy}")
    return messages


@dataclass(frozen=True)
class TunnelHealth:
    """The state of one tunnel. Times are by the monotonic clock."""

    state: str = UNKNOWN
    failure: str | None = None
    probed_at: float = float("-inf")
    #: When the first of the current run of failed probes began.
    failing_since: float | None = None
    #: The diagnosis of the last probe. It replaces `failure` only if the next probe agrees.
    suspected: str | None = None

    @property
    def is_failing(self) -> bool:
        return self.failing_since is not None

    @property
    def is_working(self) -> bool:
        return self.state == UP and not self.is_failing

    def passed(self, now: float) -> TunnelHealth:
        return TunnelHealth(UP, self.failure if self.state == UP else None, now)

    def failed(self, failure: str | None, started: float, now: float) -> TunnelHealth:
        """Return the state after a failed probe. `failure` is None if it was not diagnosed."""
        if self.failing_since is None:
            return replace(self, probed_at=now, failing_since=started)
        is_confirmed = failure == self.suspected if self.state == DOWN else now - self.failing_since >= GRACE_PERIOD
        state, shown = (DOWN, failure) if failure and is_confirmed else (self.state, self.failure)
        return TunnelHealth(state, shown, now, self.failing_since, failure)


def due(tunnels: Mapping[str, TunnelHealth], live: Container[str], now: float) -> list[str]:
    """Return which of these idle tunnels to probe in this second. `live` are those whose hosts gossip sees alive.

    Those in doubt come first. Of the others, one that is up and one that is down take their turn.
    """
    urgent: list[str] = []
    routine: dict[str, str] = {}
    for key, health in sorted(tunnels.items(), key=lambda item: item[1].probed_at):
        is_settled = health.is_working if key in live else health.state == DOWN
        if not is_settled:
            urgent.append(key)
        elif health.state == DOWN or now - health.probed_at >= _PROBE_INTERVAL:
            routine.setdefault(health.state, key)
    return [*urgent[:_MAX_URGENT_PROBES], *routine.values()]
