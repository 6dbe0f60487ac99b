"""Remembers the ports that a program has bound at its hostname's address, so that getsockname() can report that.

The sockets are really bound to the virtual IP (`own_addresses`). The record is by port, so it also covers a socket's
replacement and a listener's connections. It lasts until the program binds that port at its virtual IP or a wildcard.
"""

import os
import struct
from collections.abc import Callable
from socket import IPPROTO_TCP, IPPROTO_UDP
from typing import Final

from appswitch.model.address import ANY, is_any

#: The next worker gets a sparse memfd with an address for each port and each of these protocols, or zeros for none.
_PROTOCOLS = (IPPROTO_TCP, IPPROTO_UDP)
_ENTRY = struct.Struct("16s")

#: Has the supervisor hold descriptors for the next worker, under a key and a program's number.
Store = Callable[[str, int, list[int]], None]


class HostnamePorts:
    """The record of the program with this number and virtual IP. native/core/calls/socket_names.c reads it too."""

    __slots__ = ("_ever_bound", "_fd", "_key", "_number", "addresses", "vip")

    def __init__(self, number: int, vip: bytes) -> None:
        self._number = number
        self._key = f"hostname-ports-{number}"
        self._fd = -1
        self._ever_bound: set[bytes] = set()
        self.vip: Final = vip
        #: The address that the program gave, by protocol and port.
        self.addresses: Final[dict[tuple[int, int], bytes]] = {}

    def shown(self, protocol: int, name: tuple[bytes, int]) -> tuple[bytes, int]:
        """Return the address and port to report for a bound socket that really has this name."""
        address, port = name
        return (self.addresses.get((protocol, port), address), port) if address == self.vip else name

    def real(self, address: bytes) -> bytes:
        """Return the address to which a socket is really bound, given the one that is reported for it."""
        return self.vip if address in self._ever_bound else address

    def on_bound(self, store: Store, protocol: int, given: bytes, name: tuple[bytes, int]) -> None:
        """Record that a bind() to the address `given` has given a socket this name. Raises OSError."""
        address, port = name
        if address == self.vip and given != address:
            self.addresses[protocol, port] = given
            self._ever_bound.add(given)
            self._persist(store, protocol, port, given)
        elif (address == self.vip or is_any(address)) and (protocol, port) in self.addresses:
            del self.addresses[protocol, port]
            self._persist(store, protocol, port, ANY)

    def _persist(self, store: Store, protocol: int, port: int, address: bytes) -> None:
        if self._fd < 0:
            self._fd = os.memfd_create("appswitch-hostname-ports")
            store(self._key, self._number, [self._fd])
        os.pwrite(self._fd, address, (port * len(_PROTOCOLS) + _PROTOCOLS.index(protocol)) * _ENTRY.size)

    def recover(self, stored: dict[str, list[int]]) -> None:
        """Take the previous worker's file from the program's stored descriptors, if it is there."""
        if fds := stored.pop(self._key, None):
            [self._fd] = fds
            data = os.pread(self._fd, os.fstat(self._fd).st_size, 0)
            for index, (address,) in enumerate(_ENTRY.iter_unpack(data)):
                if address != ANY:
                    port, position = divmod(index, len(_PROTOCOLS))
                    self.addresses[_PROTOCOLS[position], port] = address
                    self._ever_bound.add(address)

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
