"""Reads the state of this network namespace's devices, sets them down and up, and watches them (rtnetlink(7)).

A device that is set down loses its routes and IPv6 addresses. `settings` and `restore` bring those back.
"""

import errno
import os
import socket
import struct
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from appswitch.linux.network import netlink
from appswitch.linux.network import netlink_frames as frames
from appswitch.linux.network.netlink import (
    IFLA_IFNAME,
    IFLA_INFO_KIND,
    IFLA_LINK,
    IFLA_LINKINFO,
    RTA_OIF,
    RTM_GETADDR,
    RTM_GETLINK,
    RTM_NEWLINK,
    RTM_NEWROUTE,
    RTMSG,
    RTNH_F_ONLINK,
    Message,
)

_RTMGRP_LINK = 1
_IFINFOMSG = struct.Struct("=4xiII")  # index, flags, and the mask of the flags to change
_IFADDRMSG = struct.Struct("=B3xi")  # family, index
_RTM_DELLINK = 17
_RTM_NEWADDR = 20
_IFF_UP, _IFF_LOWER_UP = 0x1, 0x10000
_IFLA_MASTER = 10
_IFLA_INFO_SLAVE_DATA = 5
_BRPORT_STATE, _BRPORT_ISOLATED = 1, 33
_STATE_FORWARDING = b"\3"
_RTA_CACHEINFO = 12
_RTPROT_KERNEL = 2

#: Selects a route by its fixed fields (`RTMSG`) and its attributes.
RouteFilter = Callable[[tuple[int, ...], dict[int, bytes]], bool]


class DeviceState(NamedTuple):
    """A device. `peer` and `master` are the indexes of its veth peer or lower device and of its bridge, or 0."""

    ifindex: int
    name: str
    kind: str
    peer: int
    master: int
    is_up: bool
    has_carrier: bool
    #: Its state and flag as a port of a bridge (bridge(8)).
    is_forwarding: bool = False
    is_isolated: bool = False


def all_devices() -> list[DeviceState]:
    """Return all devices but loopback. Raises OSError."""
    devices = map(_parse, netlink.query(RTM_GETLINK, frames.DUMP, bytes(_IFINFOMSG.size)))
    return [device for device in devices if device.name != "lo"]


def device_at(index: int) -> DeviceState | None:
    """Return the device with this index, if there is one. Raises OSError."""
    try:
        for body in netlink.query(RTM_GETLINK, frames.REQUEST, _IFINFOMSG.pack(index, 0, 0)) if index else ():
            return _parse(body)
    except OSError as error:
        if error.errno != errno.ENODEV:
            raise
    return None


def _parse(body: bytes) -> DeviceState:
    index, flags, _ = _IFINFOMSG.unpack_from(body)
    fields = frames.attributes(body, _IFINFOMSG.size)
    info = frames.attributes(fields.get(IFLA_LINKINFO, b""), 0)
    port = frames.attributes(info.get(_IFLA_INFO_SLAVE_DATA, b""), 0)
    texts = fields[IFLA_IFNAME], info.get(IFLA_INFO_KIND, b"")
    name, kind = (os.fsdecode(text.rstrip(b"\0")) for text in texts)
    peer, master = (int.from_bytes(fields.get(key, b""), sys.byteorder) for key in (IFLA_LINK, _IFLA_MASTER))
    return DeviceState(
        index,
        name,
        kind,
        peer,
        master,
        is_up=bool(flags & _IFF_UP),
        has_carrier=bool(flags & _IFF_LOWER_UP),
        is_forwarding=port.get(_BRPORT_STATE) == _STATE_FORWARDING,
        is_isolated=any(port.get(_BRPORT_ISOLATED, b"")),
    )


def watch() -> socket.socket:
    """Return a non-blocking socket that becomes readable when a device changes. `changes` reads it."""
    sock = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE)
    sock.bind((0, _RTMGRP_LINK))
    return sock


def changes(fd: int) -> list[tuple[int, bool]] | None:
    """Return the index of each device that has changed, and whether it was up. None means that some were lost."""
    found: list[tuple[int, bool]] = []
    is_complete = True
    while True:
        try:
            data = os.read(fd, 1 << 16)
        except OSError as error:
            if error.errno != errno.ENOBUFS:
                return found if is_complete else None
            is_complete = False
            continue
        devices = (_parse(body) for kind, _, body in frames.messages(data) if kind in (RTM_NEWLINK, _RTM_DELLINK))
        found += ((device.ifindex, device.is_up) for device in devices)


def set_down(device: DeviceState) -> None:
    """Set a device down. It keeps its IPv6 addresses, if that setting can be written. Raises OSError."""
    with suppress(OSError):
        Path(f"/proc/sys/net/ipv6/conf/{device.name}/keep_addr_on_down").write_bytes(b"1")
    with netlink.RouteSocket() as route:
        route.ask((RTM_NEWLINK, frames.ACK, _IFINFOMSG.pack(device.ifindex, 0, _IFF_UP)))


def settings(index: int, is_wanted: RouteFilter = lambda header, fields: True) -> list[Message]:
    """Return the requests that give a device its IPv6 addresses and its wanted routes again. Raises OSError."""
    addresses = netlink.query(RTM_GETADDR, frames.DUMP, _IFADDRMSG.pack(socket.AF_INET6, 0))
    own = (body for body in addresses if _IFADDRMSG.unpack_from(body) == (socket.AF_INET6, index))
    return [*((_RTM_NEWADDR, frames.CREATE, body) for body in own), *_routes(index, is_wanted)]


def _routes(index: int, is_wanted: RouteFilter) -> Iterator[Message]:
    """Yield the requests for a device's routes in all tables, except those that the kernel adds by itself."""
    for body in netlink.query(RTM_NEWROUTE + 2, frames.DUMP, bytes(RTMSG.size)):
        header, fields = RTMSG.unpack_from(body), frames.attributes(body, RTMSG.size)
        is_own = int.from_bytes(fields.get(RTA_OIF, b""), sys.byteorder) == index
        if is_own and header[5] != _RTPROT_KERNEL and is_wanted(header, fields):
            copied = (frames.attribute(key, value) for key, value in fields.items() if key != _RTA_CACHEINFO)
            yield RTM_NEWROUTE, frames.CREATE, RTMSG.pack(*header[:-1], header[-1] & RTNH_F_ONLINK) + b"".join(copied)


def restore(messages: Sequence[Message]) -> None:
    """Send the requests of `settings`, as far as the kernel takes them. Raises OSError if there is no socket."""
    with netlink.RouteSocket() as route:
        for _ in range(2 if messages else 0):  # a route may need a later one to reach its gateway
            with suppress(OSError):  # it exists, or its device or address has gone
                route.ask(*messages)
