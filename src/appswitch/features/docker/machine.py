"""Reads the machine's addresses and servers, which the proxy cannot see from its copy's network."""

import socket
import sys

from appswitch.features.docker.ports import TCP, UDP, Place
from appswitch.linux.process import procfs
from appswitch.linux.sockets.sockopt import FIRST_EPHEMERAL_PORT

#: The state that /proc/net gives a socket which awaits clients.
_AWAITING = {TCP: "0A", UDP: "07"}


class MachineNetwork:
    """The network of the process `pid`, which is the copy's runner."""

    def __init__(self, pid: int) -> None:
        self._folder = f"/proc/{pid}/net"

    def has_address(self, address: str) -> bool:
        """Return whether an IPv4 address is the machine's."""
        words = " ".join(procfs.read_text(f"{self._folder}/fib_trie").split())
        return f"|-- {address} /32 host LOCAL" in words

    def servers(self, address: str) -> dict[Place, str]:
        """Return the ports at which servers await the clients of an IPv4 address of the machine, with their inodes."""
        own = f"{int.from_bytes(socket.inet_aton(address), sys.byteorder):08X}"
        found = {}
        for protocol, awaiting in _AWAITING.items():
            tables = (procfs.read_text(f"{self._folder}/{protocol}{version}") for version in ("", "6"))
            for line in (line for table in tables for line in table.splitlines()[1:]):
                _, local, _, state, _, _, _, _, _, inode, *_ = line.split()
                bound, _, number = local.partition(":")
                port = int(number, 16)
                is_client = protocol == UDP and port >= FIRST_EPHEMERAL_PORT
                if state == awaiting and not is_client and (bound == own or not bound.strip("0")):
                    found[Place("", port, protocol)] = inode
        return found
