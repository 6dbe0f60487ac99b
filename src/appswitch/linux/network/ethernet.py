"""Lists this network namespace's devices with their MAC and IP addresses, and builds requests for macvlan devices."""

import struct
import sys
from typing import NamedTuple

from appswitch.linux.network import addresses, netlink
from appswitch.linux.network import netlink_frames as frames
from appswitch.linux.network.netlink import (
    IFLA_ADDRESS,
    IFLA_IFNAME,
    IFLA_INFO_DATA,
    IFLA_INFO_KIND,
    IFLA_LINK,
    IFLA_LINKINFO,
    IFLA_MTU,
    RTM_GETLINK,
    RTM_NEWLINK,
)
from appswitch.linux.network.netlink_frames import attribute

_IFINFOMSG = struct.Struct("=2xHi8x")  # the device's type and index
_ARPHRD_ETHER = 1
_IFLA_MACVLAN_MODE = 1
_MACVLAN_MODE_PRIVATE = 1


class Interface(NamedTuple):
    """A device. `mac` is empty unless it is an Ethernet device. `addresses` have their prefix lengths.

    They lack those in `link_local`. `link` is the index of its peer or lower device, which may be in another namespace.
    """

    ifindex: int
    name: str
    mac: bytes
    addresses: list[tuple[str, int]]
    mtu: int = 0
    link: int = 0
    link_local: tuple[tuple[str, int], ...] = ()


def interfaces() -> list[Interface]:
    """Return all devices but loopback in the order of their names. Raises OSError."""
    assigned = addresses.assigned(tentative=True)
    found = []
    for body in netlink.query(RTM_GETLINK, frames.DUMP, bytes(_IFINFOMSG.size)):
        (kind, index), fields = _IFINFOMSG.unpack_from(body), frames.attributes(body, _IFINFOMSG.size)
        name = fields[IFLA_IFNAME].rstrip(b"\0").decode(errors="surrogateescape")
        own = [each for each in assigned if each.interface == name]
        routable = [(each.address, each.prefix) for each in own if not each.link_local]
        link_local = tuple((each.address, each.prefix) for each in own if each.link_local and ":" in each.address)
        mtu, link = (int.from_bytes(fields.get(key, b""), sys.byteorder) for key in (IFLA_MTU, IFLA_LINK))
        if name != "lo":
            mac = fields[IFLA_ADDRESS] if kind == _ARPHRD_ETHER else b""
            found.append(Interface(index, name, mac, routable, mtu, link, link_local))
    return sorted(found, key=lambda each: each.name)


def macvlan_message(name: str, mac: bytes, lower: int, index: int = 0) -> netlink.Message:
    """Build a request for a device that sends all frames through the device `lower`, and receives those for `mac`."""
    mode = attribute(_IFLA_MACVLAN_MODE, struct.pack("=I", _MACVLAN_MODE_PRIVATE))
    body = _IFINFOMSG.pack(0, index) + attribute(IFLA_ADDRESS, mac) + attribute(IFLA_LINK, struct.pack("=I", lower))
    body += attribute(IFLA_LINKINFO, attribute(IFLA_INFO_KIND, b"macvlan") + attribute(IFLA_INFO_DATA, mode))
    return netlink.by_name((RTM_NEWLINK, frames.CREATE, body), name)
