"""The addresses of this network namespace's interfaces, and word of their changes (rtnetlink(7))."""

from __future__ import annotations

import socket
import struct
from typing import NamedTuple

from appswitch.linux import netlink
from appswitch.linux import netlink_frames as frames

_RTM_GETADDR = 22
_IFA_ADDRESS, _IFA_LOCAL, _IFA_FLAGS = 1, 2, 8
_IFA_F_TEMPORARY, _IFA_F_DADFAILED, _IFA_F_DEPRECATED, _IFA_F_TENTATIVE = 0x01, 0x08, 0x20, 0x40
_MESSAGE = struct.Struct("=BBBBI")  # ifaddrmsg: family, prefix length, flags, scope, index
_GROUPS = 0x10 | 0x100  # RTMGRP_IPV4_IFADDR | RTMGRP_IPV6_IFADDR
_RTMGRP_IPV4_ROUTE = 0x40
_SCOPE_LINK = 253


class Assigned(NamedTuple):
    """An address that an interface has. `preferred`: not secondary, temporary or deprecated."""

    interface: str
    address: str
    preferred: bool
    link_local: bool
    prefix: int = 0


def assigned(*, tentative: bool = False) -> list[Assigned]:
    """Every address that can be used now, in the kernel's order; with `tentative` also those soon usable. OSError."""
    bodies = netlink.query(_RTM_GETADDR, frames.DUMP, _MESSAGE.pack(socket.AF_UNSPEC, 0, 0, 0, 0))
    return [address for body in bodies for address in _read(body, tentative)]


def watch(*, routes: bool = False) -> socket.socket:
    """A non-blocking socket that becomes readable when addresses come or go; what it says need not be read closely.

    `routes`: also when IPv4 routes do.
    """
    route = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE)
    route.bind((0, _GROUPS | _RTMGRP_IPV4_ROUTE * routes))
    route.setblocking(False)
    return route


def _read(body: bytes, tentative: bool = False) -> list[Assigned]:
    family, prefix, flags, scope, index = _MESSAGE.unpack_from(body)
    if family not in (socket.AF_INET, socket.AF_INET6):
        return []
    values = frames.attributes(body, _MESSAGE.size)
    raw = values.get(_IFA_LOCAL, values.get(_IFA_ADDRESS, b""))
    flags = int.from_bytes(values[_IFA_FLAGS], "little") if _IFA_FLAGS in values else flags
    if flags & (_IFA_F_TENTATIVE * (not tentative) | _IFA_F_DADFAILED) or len(raw) != (
        4 if family == socket.AF_INET else 16
    ):
        return []
    try:
        name = socket.if_indextoname(index)
    except OSError:
        return []  # it has just gone
    preferred = not flags & (_IFA_F_TEMPORARY | _IFA_F_DEPRECATED)  # of IPv4 the first flag says "secondary"
    return [Assigned(name, socket.inet_ntop(family, raw), preferred, scope == _SCOPE_LINK, prefix)]
