"""Which bridge of the host each address of a container is plugged into (rtnetlink(7))."""

from __future__ import annotations

import socket
import struct
import sys
from typing import NamedTuple

from appswitch.linux import netlink, other_namespace
from appswitch.linux import netlink_frames as frames

_RTM_GETLINK, _RTM_GETADDR = 18, 22
_LINK, _ADDRESS = struct.Struct("=4xi8x"), struct.Struct("=B3xi")
_IFLA_IFNAME, _IFLA_LINK, _IFLA_MASTER, _IFLA_LINKINFO = 3, 5, 10, 18
_INFO_KIND, _INFO_SLAVE_DATA, _BRPORT_ISOLATED = 1, 5, 33
_IFA_ADDRESS, _IFA_LOCAL = 1, 2


class Port(NamedTuple):
    """`kind`: of the container's device. `bridge`: "" if there is none. `isolated`: the flag of bridge(8)."""

    kind: str = ""
    bridge: str = ""
    isolated: bool = False


class _Link(NamedTuple):
    name: str
    kind: str
    peer: int
    master: int
    isolated: bool


def ports(pid: int) -> dict[str, Port]:
    """Return the port of each address in the process's network namespace. Raises OSError."""
    with other_namespace.of_process(pid):
        inside, addresses = _links(), _addresses()
    outside = _links()
    found = {}
    for address, index in addresses.items():
        if (link := inside.get(index)) is None:
            continue
        found[address] = Port(link.kind)
        peer = outside.get(link.peer)
        if link.kind == "veth" and peer and peer.peer == index:
            master = outside.get(peer.master)
            if master and master.kind == "bridge":
                found[address] = Port(link.kind, master.name, peer.isolated)
    return found


def _links() -> dict[int, _Link]:
    found = {}
    for body in netlink.query(_RTM_GETLINK, frames.DUMP, bytes(_LINK.size)):
        fields = frames.attributes(body, _LINK.size)
        info = frames.attributes(fields.get(_IFLA_LINKINFO, b""), 0)
        texts = fields[_IFLA_IFNAME], info.get(_INFO_KIND, b"")
        name, kind = (text.rstrip(b"\0").decode(errors="replace") for text in texts)
        peer, master = (int.from_bytes(fields.get(key, b""), sys.byteorder) for key in (_IFLA_LINK, _IFLA_MASTER))
        isolated = any(frames.attributes(info.get(_INFO_SLAVE_DATA, b""), 0).get(_BRPORT_ISOLATED, b""))
        found[_LINK.unpack_from(body)[0]] = _Link(name, kind, peer, master, isolated)
    return found


def _addresses() -> dict[str, int]:
    found = {}
    for body in netlink.query(_RTM_GETADDR, frames.DUMP, bytes(_ADDRESS.size)):
        family, index = _ADDRESS.unpack_from(body)
        if family in (socket.AF_INET, socket.AF_INET6):
            fields = frames.attributes(body, _ADDRESS.size)
            found[socket.inet_ntop(family, fields.get(_IFA_LOCAL) or fields[_IFA_ADDRESS])] = index
    return found
