"""Grants refusal leases to other hosts, and withdraws them when a program opens the port.

A withdrawal is repeated until each holder has confirmed it, or its lease has expired. A new relay process does not know
who has the previous one's leases, so it waits for those to expire.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from appswitch.linux.events.timers import Timers
from appswitch.model.cluster.refusal_lease import DURATION, LeaseMessage, LeaseStep, ServicePort
from appswitch.model.service import PeerEndpoint
from appswitch.relay.other_hosts.host_queries import RETRY_INTERVAL
from appswitch.table.cluster.lease_expiries import LeaseExpiries, slot_of

#: Further requests are declined, so their hosts keep asking.
MAX_LEASES = 16384

#: The holder's epoch, and the lease's address.
_Key = tuple[bytes, bytes]


class _Lease(NamedTuple):
    holder: PeerEndpoint
    request: LeaseMessage
    expiry_timer: int


@dataclass(slots=True)
class _PortState:
    """The leases for one port. They are being withdrawn if there are callbacks in `on_withdrawn`."""

    leases: dict[_Key, _Lease] = field(default_factory=dict)
    on_withdrawn: list[Callable[[], object]] = field(default_factory=list)
    retry_timer: int = 0


@dataclass(eq=False)
class GrantedLeases:
    """The leases that this host has granted to others. `_is_closed` gets a request's port and address."""

    _timers: Timers
    _expiries: LeaseExpiries
    _is_closed: Callable[[ServicePort, bytes], bool]
    _send: Callable[[PeerEndpoint, LeaseMessage], None]

    def __post_init__(self) -> None:
        self._inherited_expiries = self._expiries.by_slot(self._timers.now())
        self._ports: dict[ServicePort, _PortState] = {}
        self._count = 0

    def ports(self) -> list[ServicePort]:
        return list(self._ports)

    def on_request(self, sender: PeerEndpoint, request: LeaseMessage) -> None:
        port = request.port
        now = self._timers.now()
        if self._count >= MAX_LEASES or (port in self._ports and self._ports[port].on_withdrawn):
            return
        try:
            self._expiries.extend(port, now)  # first, because a worker may be opening the port right now
        except OSError:
            return
        if not self._is_closed(port, request.address):
            return
        key = sender.incarnation, request.address
        if self._find(port, key) is not None:
            self._end(port, key)
        timer = self._timers.call_at(now + DURATION, partial(self._end, port, key))
        self._ports.setdefault(port, _PortState()).leases[key] = _Lease(sender, request, timer)
        self._count += 1
        self._send(sender, request._replace(step=LeaseStep.GRANT))

    def withdraw(self, port: ServicePort, on_done: Callable[[], object]) -> None:
        """Withdraw the leases for a port that has opened, and call `on_done` when no host relies on one any more."""
        finish = partial(self._timers.call_at, self._inherited_expiries[slot_of(port)], on_done)
        if (state := self._ports.get(port)) is None:
            finish()
            return
        state.on_withdrawn.append(finish)
        if not state.retry_timer:
            self._send_withdrawals(state)

    def on_release(self, sender: PeerEndpoint, release: LeaseMessage) -> None:
        key = sender.incarnation, release.address
        lease = self._find(release.port, key)
        if lease is not None and lease.request.number == release.number:
            self._end(release.port, key)

    def _find(self, port: ServicePort, key: _Key) -> _Lease | None:
        return self._ports[port].leases.get(key) if port in self._ports else None

    def _send_withdrawals(self, state: _PortState) -> None:
        state.retry_timer = self._timers.call_later(RETRY_INTERVAL, partial(self._send_withdrawals, state))
        for lease in state.leases.values():
            self._send(lease.holder, lease.request._replace(step=LeaseStep.WITHDRAW))

    def _end(self, port: ServicePort, key: _Key) -> None:
        state = self._ports[port]
        self._timers.cancel(state.leases.pop(key).expiry_timer)
        self._count -= 1
        if not state.leases:
            del self._ports[port]
            self._timers.cancel(state.retry_timer)
            for callback in state.on_withdrawn:
                callback()
