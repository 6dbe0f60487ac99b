"""Network namespaces joined by veth pairs and a Linux bridge, as Docker's default network does it.

The bridge lives in its own namespace, so nothing of the host is touched.
"""

from __future__ import annotations

from .namespace import Namespace
from .procs import Procs

ADDRESSES = ("192.168.77.1", "192.168.77.2", "192.168.77.3")
SERVER_ADDRESS = ADDRESSES[0]


class Bridge:
    """Two or three bridged namespaces. `ends` has the command prefix that enters each, in the order of ADDRESSES."""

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
        self.ends = [end.enter for end in namespaces]
        self.server, self.client = self.ends[0], self.ends[-1]
