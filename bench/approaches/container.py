"""An application's own network namespace, joined to its host by a veth pair."""

from itertools import count

from support.hosts import Host

from .testbed import Testbed

_numbers = count()


class Container:
    """A network namespace with a veth pair, whose inner end is `eth0` and whose host end is `device`."""

    def __init__(self, bed: Testbed, host: Host, address: str, *, bridge: str = "", mtu: int = 1500) -> None:
        """With `bridge`, join that bridge's /24. Otherwise the host routes for the container, as in Calico."""
        self._bed, self._host, self.address = bed, host, address
        self.device = f"veth{next(_numbers)}"
        self.namespace = inside = bed.add_namespace(host)
        master = f"master {bridge}" if bridge else ""
        peer = f"name eth0 mtu {mtu} netns {inside.path}"
        bed.ip(host, f"link add {self.device} up mtu {mtu} {master} type veth peer {peer}")
        bed.ip(host, f"address add {address}/{24 if bridge else 32} dev eth0", inside)
        bed.ip(host, "link set eth0 up", inside)
        if not bridge:
            bed.ip(host, f"route add default via {host.address} dev eth0 onlink", inside)
            bed.ip(host, f"route replace {address} dev {self.device}")

    def remove(self) -> None:
        # Deleting the namespace would also remove the device, but only after a delay.
        self._bed.ip(self._host, f"link delete {self.device}")
        self._bed.delete_namespace(self._host, self.namespace)
