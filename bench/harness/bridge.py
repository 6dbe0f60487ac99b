"""Network namespaces joined by veth pairs and a Linux bridge, as Docker's default network does it.

The bridge lives in its own namespace, so nothing of the host is touched.
"""

from .namespace import Namespace
from .procs import Procs

ADDRESSES = tuple(f"192.168.77.{number}" for number in range(1, 6))
SERVER_ADDRESS = ADDRESSES[0]
_HOST_ADDRESS = "192.168.77.254"


class Bridge:
    """Two to five bridged namespaces. `ends` has the command prefix that enters each, in the order of ADDRESSES."""

    def __init__(self, procs: Procs, count: int = 2) -> None:
        """Create the namespaces and the bridge. Raises Unavailable if a tool or the permission is missing."""
        bridge = Namespace(procs)
        namespaces = [Namespace(procs, bridge) for _ in range(count)]
        bridge.ip("link add bench0 type bridge")
        bridge.ip("link set bench0 up")
        for number, (end, address) in enumerate(zip(namespaces, ADDRESSES, strict=False)):
            bridge.ip(f"link add port{number} type veth peer name eth0 netns {end.pid}")
            bridge.ip(f"link set port{number} master bench0 up")
            end.ip(f"addr add {address}/24 dev eth0")
            end.ip("link set eth0 up")
        self.host, self.namespaces = bridge, namespaces
        self.ends = [end.enter for end in namespaces]
        self.server, self.client = self.ends[0], self.ends[-1]

    def route_through_host(self) -> None:
        """Make the bridge's own namespace the others' router. Its firewall does not see what is only bridged."""
        self.host.ip(f"addr add {_HOST_ADDRESS}/24 dev bench0")
        self.host.sysctl("net.ipv4.ip_forward=1")
        self.host.sysctl("net.bridge.bridge-nf-call-iptables=0")
        for namespace in self.namespaces:
            namespace.ip(f"route add default via {_HOST_ADDRESS}")
