"""Network namespaces joined by veth pairs and a Linux bridge, as Docker's default network does it.

The bridge lives in its own namespace, so nothing of the host is touched.
"""

from __future__ import annotations

from .namespace import Namespace
from .procs import Procs

ADDRESSES = ("192.168.77.1", "192.168.77.2", "192.168.77.3")
SERVER_ADDRESS = ADDRESSES[0]


class Bridge:
    """Two namespaces, or three; `ends` are what a command that is to run in each begins with, by address."""

    def __init__(self, procs: Procs, count: int = 2) -> None:
        """Build it. Raises Unavailable when a tool or the permission is missing."""
        middle = Namespace(procs)
        namespaces = [Namespace(procs, middle) for _ in range(count)]
        middle.ip("link add bench0 type bridge")
        middle.ip("link set bench0 up")
        for number, (end, address) in enumerate(zip(namespaces, ADDRESSES, strict=False)):
            middle.ip(f"link add port{number} type veth peer name eth0 netns {end.pid}")
            middle.ip(f"link set port{number} master bench0 up")
            end.ip(f"addr add {address}/24 dev eth0")
            end.ip("link set eth0 up")
        self.ends = [end.enter for end in namespaces]
        self.server, self.client = self.ends[0], self.ends[-1]
