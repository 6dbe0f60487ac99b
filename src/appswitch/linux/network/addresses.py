"""Lists the IP addresses of this network namespace's interfaces, and watches them for changes (rtnetlink(7))."""

import socket
import struct
from typing import NamedTuple

from appswitch.linux.network import netlink
from appswitch.linux.network import netlink_frames as frames
from appswitch.linux.network.netlink import IFA_ADDRESS, IFA_LOCAL, RTM_GETADDR

_IFA_FLAGS = 8
_IFA_F_TEMPORARY = 0x01
_IFA_F_DADFAILED = 0x08
_IFA_F_DEPRECATED = 0x20
_IFA_F_TENTATIVE = 0x40
_IFADDRMSG = struct.Struct("=BBBBI")  # ifaddrmsg: family, prefix length, flags, scope, index
_ADDRESS_GROUPS = 0x10 | 0x100  # RTMGRP_IPV4_IFADDR | RTMGRP_IPV6_IFADDR
_RTMGRP_LINK = 0x1
_RTMGRP_IPV4_ROUTE = 0x40
_RTMGRP_IPV6_ROUTE = 0x400
_SCOPE_LINK = 253


class InterfaceAddress(NamedTuple):
    """An address of an interface. `preferred` means that it is not secondary, temporary or deprecated."""

    interface: str
    address: str
    preferred: bool
    link_local: bool
    prefix: int = 0


def assigned(*, tentative: bool = False) -> list[InterfaceAddress]:
    """Return all usable addresses in the kernel's order, with `tentative` also those still in DAD. Raises OSError."""
    bodies = netlink.query(RTM_GETADDR, frames.DUMP, _IFADDRMSG.pack(socket.AF_UNSPEC, 0, 0, 0, 0))
    return [address for body in bodies if (address := _parse(body, tentative))]


def watch(*, routes: bool = False, routes6: bool = False, devices: bool = False) -> socket.socket:
    """Return a non-blocking socket that becomes readable when addresses change, or with `routes` also IPv4 routes.

    `routes6` adds IPv6 routes, and `devices` adds changes of devices. The caller need not parse the messages.
    """
    route = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE)
    route_groups = (_RTMGRP_IPV4_ROUTE if routes else 0) | (_RTMGRP_IPV6_ROUTE if routes6 else 0)
    route.bind((0, _ADDRESS_GROUPS | route_groups | (_RTMGRP_LINK if devices else 0)))
    route.setblocking(False)
    return route


def _parse(body: bytes, tentative: bool) -> InterfaceAddress | None:
    """Parse one address message. Return None if the address is not usable."""
    family, prefix, flags, scope, index = _IFADDRMSG.unpack_from(body)
    values = frames.attributes(body, _IFADDRMSG.size)
    raw = values.get(IFA_LOCAL, values.get(IFA_ADDRESS, b""))
    flags = int.from_bytes(values[_IFA_FLAGS], "little") if _IFA_FLAGS in values else flags
    is_unusable = flags & _IFA_F_DADFAILED or (flags & _IFA_F_TENTATIVE and not tentative)
    if is_unusable or (family, len(raw)) not in ((socket.AF_INET, 4), (socket.AF_INET6, 16)):
        return None
    try:
        name = socket.if_indextoname(index)
    except OSError:
        return None  # the interface has just been removed
    preferred = not flags & (_IFA_F_TEMPORARY | _IFA_F_DEPRECATED)  # for IPv4, the first flag means secondary
    return InterfaceAddress(name, socket.inet_ntop(family, raw), preferred, scope == _SCOPE_LINK, prefix)
