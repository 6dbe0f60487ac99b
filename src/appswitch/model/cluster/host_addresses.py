"""A host's real addresses, and the ports that native servers hold there. Each member of a cluster publishes its own."""

from typing import NamedTuple

from appswitch.model.routing.egress import is_local
from appswitch.model.service import TCP

#: The number of addresses that a host publishes. With more native ports than MAX_PORTS, it publishes nothing.
MAX_ADDRESSES = 32
MAX_PORTS = 16_000


class RealAddresses(NamedTuple):
    """`host` is the member's name, or "" for this host."""

    host: str
    addresses: list[bytes]
    tcp_ports: list[int]
    udp_ports: list[int]

    def has_native_server(self, port: int, protocol: int) -> bool:
        return port in (self.tcp_ports if protocol == TCP else self.udp_ports)

    def value(self) -> list[object] | None:
        """Return the value of the record that other hosts get, or None if there are too many ports."""
        if len(self.tcp_ports) + len(self.udp_ports) > MAX_PORTS:
            return None
        return [self.addresses[:MAX_ADDRESSES], self.tcp_ports, self.udp_ports]

    @classmethod
    def from_record(cls, host: str, value: object) -> RealAddresses | None:
        """Parse the result of `value`. Return None if it is malformed."""
        match value:
            case [list(addresses), list(tcp_ports), list(udp_ports), *_] if len(addresses) <= MAX_ADDRESSES:
                if all(isinstance(each, bytes) and len(each) == 16 and not is_local(each) for each in addresses):
                    return cls(host, addresses, tcp_ports, udp_ports)
        return None
