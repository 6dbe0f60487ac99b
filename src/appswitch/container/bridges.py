"""Finds the host's bridge that each address of a container is connected to, using rtnetlink(7)."""

from __future__ import annotations

import socket
import struct
import sys
from typing import NamedTuple

from appswitch.linux import netlink, other_namespace
from appswitch.linux import netlink_frames as frames

_RTM_GETLINK, _RTM_GETADDR = 18, 22
_IFINFOMSG, _IFADDRMSG = struct.Struct("=4xi8x"), struct.Struct("=B3xi")
_IFLA_IFNAME, _IFLA_LINK, _IFLA_MASTER, _IFLA_LINKINFO = 3, 5, 10, 18
_INFO_KIND, _INFO_SLAVE_DATA, _BRPORT_ISOLATED = 1, 5, 33
_IFA_ADDRESS, _IFA_LOCAL = 1, 2


class BridgePort(NamedTuple):
    """How a container's network device is connected to the host.

    `kind` is the device type, such as "veth". `bridge` is "" if there is none. `isolated` is the flag of bridge(8).
    """

    kind: str = ""
    bridge: str = ""
    isolated: bool = False


class _Link(NamedTuple):
    """A network device. `peer` and `master` are the interface indexes of its veth peer and its bridge, or 0."""

    name: str
    kind: str
    peer: int
    master: int
    isolated: bool


def ports(pid: int) -> dict[str, BridgePort]:
    """Return the bridge port of each address in the process's network namespace. Raises OSError."""
    with other_namespace.of_process(pid):
        inside, addresses = _links(), _addresses()
    outside = _links()
    by_address = {}
    for address, index in addresses.items():
        if (link := inside.get(index)) is None:
            continue
        by_address[address] = BridgePort(link.kind)
        peer = outside.get(link.peer)
        if link.kind == "veth" and peer and peer.peer == index:
            master = outside.get(peer.master)
            if master and master.kind == "bridge":
                by_address[address] = BridgePort(link.kind, master.name, peer.isolated)
    return by_address


def _links() -> dict[int, _Link]:
    """Return the devices of the current network namespace, by interface index."""
    links = {}
    for body in netlink.query(_RTM_GETLINK, frames.DUMP, bytes(_IFINFOMSG.size)):
        fields = frames.attributes(body, _IFINFOMSG.size)
        info = frames.attributes(fields.get(_IFLA_LINKINFO, b""), 0)
        texts = fields[_IFLA_IFNAME], info.get(_INFO_KIND, b"")
        name, kind = (text.rstrip(b"\0").decode(errors="replace") for text in texts)
        peer, master = (int.from_bytes(fields.get(key, b""), sys.byteorder) for key in (_IFLA_LINK, _IFLA_MASTER))
        isolated = any(frames.attributes(info.get(_INFO_SLAVE_DATA, b""), 0).get(_BRPORT_ISOLATED, b""))
        links[_IFINFOMSG.unpack_from(body)[0]] = _Link(name, kind, peer, master, isolated)
    return links


def _addresses() -> dict[str, int]:
    """Return the interface index of each IP address in the current network namespace."""
    indexes = {}
    for body in netlink.query(_RTM_GETADDR, frames.DUMP, bytes(_IFADDRMSG.size)):
        family, index = _IFADDRMSG.unpack_from(body)
        if family in (socket.AF_INET, socket.AF_INET6):
            fields = frames.attributes(body, _IFADDRMSG.size)
            indexes[socket.inet_ntop(family, fields.get(_IFA_LOCAL) or fields[_IFA_ADDRESS])] = index
    return indexes
