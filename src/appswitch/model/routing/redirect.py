"""Describes the destinations that stand for a part of a virtual IP: one of its programs, or one of its hosts.

As with DNAT, the client sees the address that it gave, and the server sees the virtual IP. The connection is routed as
one to the virtual IP, with fewer instances to choose from, so the same policy applies. `table.redirects` finds these.
"""

from collections.abc import Sequence
from typing import NamedTuple

from appswitch.model.address import LOOPBACK4, MAPPED, is_v4
from appswitch.model.identity import ULA
from appswitch.model.service import Service


class ToInstance(NamedTuple):
    """An instance address. It leads to `programs`, given by host and number, or else to the rest of their name."""

    vip: bytes
    destination: bytes
    programs: frozenset[tuple[str, int]]

    def select(self, rows: Sequence[Service]) -> list[Service]:
        """Return the instances to choose from, among those of the virtual IP at one port."""
        own = [row for row in rows if (row.host, row.program) in self.programs and row.accepts(self.destination)]
        return own or list(rows)


class ToHost(NamedTuple):
    """The real address of another host of the client's own application, at a port that no native server holds.

    A server may have announced that host's name. At ports that the application does not serve there, it is an outside
    address.
    """

    vip: bytes
    destination: bytes
    host: str

    def select(self, rows: Sequence[Service]) -> list[Service]:
        """Return the instances to choose from, among those of the virtual IP at one port."""
        return [row for row in rows if row.host == self.host and not row.own_only and row.accepts(self.destination)]


Redirect = ToInstance | ToHost


def destination_for(vip: bytes, address: bytes) -> bytes:
    """Return the address that the server sees: the virtual IP, in the family of the `address` that the client gave.

    An IPv6 virtual IP has no IPv4 form. Its own programs use loopback instead.
    """
    if is_v4(vip) == is_v4(address):
        return vip
    return ULA + vip[len(MAPPED) :] if is_v4(vip) else LOOPBACK4
