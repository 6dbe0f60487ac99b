"""Connects both sides of the refusal leases (`model.cluster.refusal_lease`) to other relays and to local ports."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from appswitch.dns.forward import Stats
from appswitch.linux.events.timers import Timers
from appswitch.model.address import ANY
from appswitch.model.cluster import refusal_lease
from appswitch.model.cluster.refusal_lease import LeaseMessage, LeaseStep, ServicePort
from appswitch.model.service import TCP, UDP, PeerEndpoint
from appswitch.peer.header.datagram import ASK, Datagram
from appswitch.relay.other_hosts.granted_leases import GrantedLeases
from appswitch.relay.other_hosts.peer_relays import PeerRelays, RemotePeer
from appswitch.relay.other_hosts.received_leases import ReceivedLeases
from appswitch.relay.other_hosts.remote_conversations import MAX_CANDIDATES
from appswitch.relay.program import RelayProgram
from appswitch.table.cluster.lease_expiries import LeaseExpiries
from appswitch.table.store import Table


@dataclass(eq=False)
class RefusalLeases:
    """`_by_vip` has this host's attached programs, and its owner keeps it up to date."""

    _timers: Timers
    _relays: PeerRelays
    _table: Table
    _stats: Stats
    _by_vip: Mapping[bytes, Sequence[RelayProgram]]

    def __post_init__(self) -> None:
        self.received = ReceivedLeases(self._timers.now, self._send)
        self.granted = GrantedLeases(self._timers, LeaseExpiries(self._table.directory), self._is_closed, self._send)
        self._handlers = {
            LeaseStep.REQUEST: self.granted.on_request,
            LeaseStep.GRANT: self.received.on_grant,
            LeaseStep.WITHDRAW: self.received.on_withdrawal,
            LeaseStep.RELEASE: self.granted.on_release,
        }

    def on_datagram(self, received: Datagram, address: tuple[str, int]) -> None:
        if (message := refusal_lease.decode(received.payload)) is None:
            self._stats.add("udp_malformed")
        else:
            self._handlers[message.step](PeerEndpoint(address, received.sender), message)

    def attach(self, program: RelayProgram) -> None:
        """Withdraw the leases for UDP ports that a program has bound before this process learned of it."""
        assert program.identity is not None
        for port in self.granted.ports():
            if (port.vip, port.proto) == (program.identity.vip, UDP) and _may_have_socket(program, port.port):
                self.granted.withdraw(port, lambda: None)

    def _is_closed(self, port: ServicePort, address: bytes) -> bool:
        """Return whether only a listen() or bind() can open the port. A drained listener can return without one."""
        if port.proto == TCP:
            rows, _ = self._table.lookup(port.vip, port.port, TCP)
            return not any(not row.remote and row.accepts(address) for row in rows)
        programs = self._by_vip.get(port.vip, ())[:MAX_CANDIDATES]
        return not any(_may_have_socket(program, port.port) for program in programs)

    def _send(self, relay: PeerEndpoint, message: LeaseMessage) -> None:
        self._relays.send(RemotePeer(*relay, ASK, 0, ANY, 0, ANY, 0, ()), refusal_lease.encode(message))


def _may_have_socket(program: RelayProgram, port: int) -> bool:
    with suppress(OSError):
        return program.diag is None or program.diag.has_port(port)
    return True
