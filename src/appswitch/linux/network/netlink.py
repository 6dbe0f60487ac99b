"""Configures network devices, addresses and routes with rtnetlink (rtnetlink(7), RFC 3549).

Each function named `…_message` only builds one request. `RouteSocket.ask` sends several requests in one
datagram, and waits for the kernel to acknowledge each.
"""

import errno
import os
import socket
import struct
from collections.abc import Iterable, Iterator

from appswitch.linux.network import netlink_frames as frames
from appswitch.linux.network.netlink_frames import ACK, CREATE, attribute

#: The numbers that several modules use (linux/rtnetlink.h, linux/if_link.h, linux/if_addr.h).
IFA_ADDRESS = 1
IFA_LOCAL = 2
IFLA_ADDRESS = 1
IFLA_INFO_KIND = 1
IFLA_INFO_DATA = 2
IFLA_IFNAME = 3
IFLA_MTU = 4
IFLA_LINK = 5
IFLA_LINKINFO = 18
RT_SCOPE_LINK = 253
RT_TABLE_MAIN = 254
RT_TABLE_LOCAL = 255
RTA_DST = 1
RTA_OIF = 4
RTA_GATEWAY = 5
RTA_PREFSRC = 7
RTM_NEWLINK = 16
RTM_GETLINK = 18
RTM_GETADDR = 22
RTM_NEWROUTE = 24
RTM_NEWQDISC = 36
RTN_UNICAST = 1
RTN_LOCAL = 2
RTN_THROW = 9
RTNH_F_ONLINK = 4
RTPROT_BOOT = 3
TCA_KIND = 1

_RTM_DELLINK = 17
_RTM_NEWADDR = 20
_RTM_DELADDR = 21
_RTM_DELROUTE = 25
_RTM_NEWLINKPROP = 108
_IFLA_PROP_LIST = 52
_IFLA_ALT_IFNAME = 53
_NESTED = 0x8000

_IFLA_STATS = 7
_IFLA_TXQLEN = 13
_IFLA_AF_SPEC = 26
_IFLA_NET_NS_FD = 28
# The size limits of a coalesced packet: first for IPv6 (and IPv4 before Linux 6.3), then for IPv4.
_IFLA_GSO_MAX_SIZE = 41
_IFLA_GRO_MAX_SIZE = 58
_IFLA_GSO_IPV4_MAX_SIZE = 63
_IFLA_GRO_IPV4_MAX_SIZE = 64
_VETH_INFO_PEER = 1
_IFLA_INET_CONF = 1
_IFLA_INET6_ADDR_GEN_MODE = 8
_ADDR_GEN_NONE = 1
_IPV4_DEVCONF = {"rp_filter": 8, "accept_local": 23, "route_localnet": 26}  # linux/ip.h
_IFA_BROADCAST = 4
_IFA_CACHEINFO = 6
_IFA_F_NODAD = 0x02
_FOREVER = 0xFFFFFFFF
_RT_SCOPE_HOST = 254
_RTN_MULTICAST = 5
_IFF_UP = 0x1
_IFF_NOARP = 0x80
_IFF_MULTICAST = 0x1000
_RUNNING = 0x40 | 0x10000  # IFF_RUNNING | IFF_LOWER_UP
_IFINFOMSG = struct.Struct("=BxHiII")  # family, device type, index, flags, mask of the flags to change
#: Family, prefix lengths of destination and source, TOS, table, protocol, scope, type, flags.
RTMSG = struct.Struct("=BBBBBBBBI")
_TC_H_ROOT = 0xFFFFFFFF
_TX_DROPPED = struct.Struct("=28xI")  # in struct rtnl_link_stats

_SOL_NETLINK = 270
_NETLINK_CAP_ACK = 10
_RTMGRP_LINK = 1
_MAX_DUMP_ATTEMPTS = 50
_TIMEOUT = 20.0  # seconds; the kernel normally answers within milliseconds

Message = tuple[int, int, bytes]
"""A request as its message type, its flags and its body."""


def family_of(address: str) -> int:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def _new_link_message(flags: int, index: int, state: int, change: int, attributes: bytes) -> Message:
    return RTM_NEWLINK, flags, _IFINFOMSG.pack(0, 0, index, state, change) + attributes


def link_message(
    index: int, *, up: bool = False, arp: bool = True, multicast: bool | None = None, mtu: int = 0
) -> Message:
    """Build a request that brings a device up, disables its ARP (and NDP), or sets its multicast flag or its MTU."""
    state = (_IFF_UP if up else 0) | (0 if arp else _IFF_NOARP) | (_IFF_MULTICAST if multicast else 0)
    change = state | (0 if multicast is None else _IFF_MULTICAST)  # a flag in `change` but not in `state` is cleared
    return _new_link_message(ACK, index, state, change, attribute(IFLA_MTU, struct.pack("=I", mtu)) if mtu else b"")


def mac_address_message(index: int, mac: bytes) -> Message:
    """Build a request that sets the address of an Ethernet device."""
    return _new_link_message(ACK, index, 0, 0, attribute(IFLA_ADDRESS, mac))


def queue_length_message(index: int, packets: int) -> Message:
    """Build a request that sets the length of a device's transmit queue."""
    return _new_link_message(ACK, index, 0, 0, attribute(_IFLA_TXQLEN, struct.pack("=I", packets)))


def no_qdisc_message(index: int) -> Message:
    """Build a request that lets packets reach a device without a queueing discipline."""
    return RTM_NEWQDISC, CREATE, struct.pack("=4xi4xI4x", index, _TC_H_ROOT) + attribute(TCA_KIND, b"noqueue\0")


def by_name(message: Message, name: str) -> Message:
    """Turn a request about the link with index 0 into one about the link with this name."""
    kind, flags, body = message
    return kind, flags, body + attribute(IFLA_IFNAME, name.encode() + b"\0")


def large_packets_message(index: int, size: int) -> Message:
    """Build a request that lets the kernel coalesce up to `size` bytes of TCP into one packet on a device."""
    kinds = (_IFLA_GSO_MAX_SIZE, _IFLA_GRO_MAX_SIZE, _IFLA_GSO_IPV4_MAX_SIZE, _IFLA_GRO_IPV4_MAX_SIZE)
    return _new_link_message(ACK, index, 0, 0, b"".join(attribute(kind, struct.pack("=I", size)) for kind in kinds))


def alternative_name_message(index: int, name: str) -> Message:
    """Build a request that gives a device an alternative name, which works in lookups but is not listed."""
    names = attribute(_IFLA_PROP_LIST | _NESTED, attribute(_IFLA_ALT_IFNAME, name.encode() + b"\0"))
    return _RTM_NEWLINKPROP, CREATE, _IFINFOMSG.pack(0, 0, index, 0, 0) + names


def delete_link_message(index: int) -> Message:
    """Build a request that deletes a device, including the other end of a veth pair."""
    return _RTM_DELLINK, ACK, _IFINFOMSG.pack(0, 0, index, 0, 0)


def ipv4_settings_message(index: int, **settings: int) -> Message:
    """Build a request that sets net.ipv4.conf.DEVICE.*. This also works where /proc/sys is read-only."""
    values = b"".join(attribute(_IPV4_DEVCONF[name], struct.pack("=I", value)) for name, value in settings.items())
    spec = attribute(_IFLA_AF_SPEC, attribute(socket.AF_INET, attribute(_IFLA_INET_CONF, values)))
    return _new_link_message(ACK, index, 0, 0, spec)


def no_link_local_message(index: int) -> Message:
    """Build a request that stops IPv6 from generating a link-local address on a device that is still down."""
    mode = attribute(_IFLA_INET6_ADDR_GEN_MODE, bytes([_ADDR_GEN_NONE]))
    return _new_link_message(ACK, index, 0, 0, attribute(_IFLA_AF_SPEC, attribute(socket.AF_INET6, mode)))


def veth_message(
    name: str,
    address: bytes,
    peer: str,
    peer_address: bytes,
    peer_namespace: int,
    mtu: int,
    indexes: tuple[int, int] = (0, 0),
) -> Message:
    """Build a request for a veth pair (veth(4)): `name` here, and `peer` in the namespace `peer_namespace`.

    Both ends start down. The addresses are 6-byte Ethernet addresses, and `mtu` excludes the Ethernet header.
    The kernel chooses the `indexes` of the two unless both are given.
    """

    def device(name: str, address: bytes) -> bytes:
        return (
            attribute(IFLA_IFNAME, name.encode() + b"\0")
            + attribute(IFLA_ADDRESS, address)
            + attribute(IFLA_MTU, struct.pack("=I", mtu))
        )

    peer_link = _IFINFOMSG.pack(0, 0, indexes[1], 0, 0) + device(peer, peer_address)
    peer_link += attribute(_IFLA_NET_NS_FD, struct.pack("=I", peer_namespace))
    info = attribute(IFLA_INFO_KIND, b"veth") + attribute(IFLA_INFO_DATA, attribute(_VETH_INFO_PEER, peer_link))
    return _new_link_message(CREATE, indexes[0], 0, 0, device(name, address) + attribute(IFLA_LINKINFO, info))


def address_message(index: int, address: str, *, deprecated: bool = False, prefix: int = 0) -> Message:
    """Build a request that adds an address to a device, without DAD. By default its prefix has the full length.

    The kernel avoids a `deprecated` IPv6 address as a source, and getaddrinfo(3) ranks its destinations lower.
    """
    family = family_of(address)
    packed = socket.inet_pton(family, address)
    body = struct.pack("=BBBBI", family, prefix or len(packed) * 8, _IFA_F_NODAD, 0, index)
    body += attribute(IFA_LOCAL, packed) + attribute(IFA_ADDRESS, packed)
    if family == socket.AF_INET and 0 < prefix < 31:
        body += attribute(_IFA_BROADCAST, (int.from_bytes(packed) | 0xFFFFFFFF >> prefix).to_bytes(4))
    if deprecated:
        body += attribute(_IFA_CACHEINFO, struct.pack("=IIII", 0, _FOREVER, 0, 0))  # the preferred and valid lifetimes
    return _RTM_NEWADDR, CREATE, body


def delete_address_message(index: int, address: str, prefix: int) -> Message:
    _, _, body = address_message(index, address, prefix=prefix)
    return _RTM_DELADDR, ACK, body


def local_route_message(index: int, address: str) -> Message:
    """Build a request for a local route, so that the namespace accepts an address even if no device has it.

    The kernel adds such a route for a device's address, but for IPv6 only after it has acknowledged `address_message`.
    """
    family = family_of(address)
    packed, scope = socket.inet_pton(family, address), _RT_SCOPE_HOST if family == socket.AF_INET else 0
    body = RTMSG.pack(family, len(packed) * 8, 0, 0, RT_TABLE_LOCAL, RTPROT_BOOT, scope, RTN_LOCAL, 0)
    body += attribute(RTA_DST, packed) + attribute(RTA_OIF, struct.pack("=I", index))
    return RTM_NEWROUTE, CREATE, body


def no_local_route_message(index: int, address: str) -> Message:
    """Build a request that deletes the local route that the kernel has added for a device's IPv4 address."""
    body = RTMSG.pack(socket.AF_INET, 32, 0, 0, RT_TABLE_LOCAL, 0, _RT_SCOPE_HOST, RTN_LOCAL, 0)
    body += attribute(RTA_DST, socket.inet_aton(address)) + attribute(RTA_OIF, struct.pack("=I", index))
    return _RTM_DELROUTE, ACK, body


def default_route_message(index: int, family: int, source: str = "") -> Message:
    """Build a request for a default route through a device, without a gateway. `source` is the preferred source."""
    scope = RT_SCOPE_LINK if family == socket.AF_INET else 0  # IPv6 routes have no scope
    body = RTMSG.pack(family, 0, 0, 0, RT_TABLE_MAIN, RTPROT_BOOT, scope, RTN_UNICAST, 0)
    body += attribute(RTA_OIF, struct.pack("=I", index))
    if source:
        body += attribute(RTA_PREFSRC, socket.inet_pton(family, source))
    return RTM_NEWROUTE, CREATE, body


def pinned_route_message(index: int, address: str, source: str) -> Message:
    """Build a request that routes an IPv4 address through a device, ahead of the main table and of a VPN's rules."""
    body = RTMSG.pack(socket.AF_INET, 32, 0, 0, RT_TABLE_LOCAL, RTPROT_BOOT, RT_SCOPE_LINK, RTN_UNICAST, 0)
    body += attribute(RTA_DST, socket.inet_aton(address)) + attribute(RTA_OIF, struct.pack("=I", index))
    return RTM_NEWROUTE, CREATE, body + attribute(RTA_PREFSRC, socket.inet_aton(source))


def gateway_message(index: int, gateway: str) -> Message:
    """Build a request that replaces the IPv4 default route with one through this gateway, or through none if ""."""
    if not gateway:
        _, _, body = default_route_message(index, socket.AF_INET)
        return RTM_NEWROUTE, frames.REPLACE, body
    body = RTMSG.pack(socket.AF_INET, 0, 0, 0, RT_TABLE_MAIN, RTPROT_BOOT, 0, RTN_UNICAST, RTNH_F_ONLINK)
    body += attribute(RTA_OIF, struct.pack("=I", index))
    return RTM_NEWROUTE, frames.REPLACE, body + attribute(RTA_GATEWAY, socket.inet_aton(gateway))


def no_route_message(family: int, network: str, prefix_length: int) -> Message:
    """Build a request that makes a network unreachable. Sending to it fails with ENETUNREACH, as without a route."""
    body = RTMSG.pack(family, prefix_length, 0, 0, RT_TABLE_MAIN, RTPROT_BOOT, 0, RTN_THROW, 0)
    return RTM_NEWROUTE, CREATE, body + attribute(RTA_DST, socket.inet_pton(family, network))


def no_multicast_message(index: int) -> Message:
    """Build a request that deletes the IPv6 multicast route that the kernel has added for a device."""
    body = RTMSG.pack(socket.AF_INET6, 8, 0, 0, RT_TABLE_LOCAL, 0, 0, _RTN_MULTICAST, 0)
    body += attribute(RTA_DST, b"\xff" + bytes(15)) + attribute(RTA_OIF, struct.pack("=I", index))
    return _RTM_DELROUTE, ACK, body


def query(kind: int, flags: int, request: bytes, protocol: int = socket.NETLINK_ROUTE) -> Iterator[bytes]:
    """Send one REQUEST or DUMP on a new socket, and yield the body of each answer. Raises OSError.

    A dump is repeated if the objects changed while the kernel listed them, because it may then lack any of them.
    """
    for _ in range(_MAX_DUMP_ATTEMPTS):
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol) as sock:
            sock.send(frames.pack(kind, flags, request, 1))
            bodies = _receive_answers(sock, is_dump=flags == frames.DUMP)
        if bodies is not None:
            yield from bodies
            return
    raise OSError(errno.EAGAIN, "the network's configuration keeps changing")


def _receive_answers(sock: socket.socket, *, is_dump: bool) -> list[bytes] | None:
    """Return the bodies of the answers, or None if a dump was interrupted. Raises OSError."""
    bodies: list[bytes] = []
    while True:
        for kind, flags, _, body in frames.with_flags(sock.recv(1 << 17)):
            if flags & frames.DUMP_INTERRUPTED:
                return None
            if kind in (frames.ERROR, frames.DONE) and (number := frames.error_number(body)) > 0:
                raise OSError(number, os.strerror(number))
            if kind in (frames.ERROR, frames.DONE):
                return bodies
            bodies.append(body)
        if not is_dump:
            return bodies


def transmit_drops(sock: socket.socket, name: str) -> int:
    """Return how many outgoing packets a device in a route socket's namespace has dropped, modulo 2^32.

    It never blocks, because the kernel answers during the request. Raises OSError.
    """
    request = by_name((RTM_GETLINK, frames.REQUEST, bytes(_IFINFOMSG.size)), name)
    sock.sendto(datagram([request]), socket.MSG_DONTWAIT, (0, 0))
    for kind, _, body in frames.messages(sock.recv(65536, socket.MSG_DONTWAIT)):
        stats = frames.attributes(body, _IFINFOMSG.size).get(_IFLA_STATS, b"") if kind == RTM_NEWLINK else b""
        if len(stats) >= _TX_DROPPED.size:
            return int(_TX_DROPPED.unpack_from(stats)[0])
    raise OSError(errno.ENODEV, os.strerror(errno.ENODEV))


class Batch:
    """Collects requests that another process will send."""

    def __init__(self) -> None:
        self.messages: list[Message] = []

    def ask(self, *messages: Message) -> None:
        self.messages += messages


def datagram(messages: Iterable[Message]) -> bytes:
    """Pack requests into one datagram. Their sequence numbers are their positions."""
    return b"".join(frames.pack(*message, number) for number, message in enumerate(messages))


class RouteSocket:
    """A NETLINK_ROUTE socket. It acts on the network namespace in which it was opened.

    With `watch`, it also receives link notifications, which `wait_until_running` needs.
    """

    def __init__(self, *, watch: bool = False) -> None:
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, socket.NETLINK_ROUTE)
        self._socket.setsockopt(_SOL_NETLINK, _NETLINK_CAP_ACK, 1)  # acknowledgements do not repeat the request
        self._socket.settimeout(_TIMEOUT)
        self._running: set[int] = set()
        if watch:
            self._socket.bind((0, _RTMGRP_LINK))

    def __enter__(self) -> RouteSocket:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()

    def detach(self) -> int:
        """Give up the descriptor, for use by another process, and return it."""
        return self._socket.detach()

    def ask(self, *messages: Message) -> None:
        """Send the requests in order. All are tried. Raises OSError with the errno of the first that fails."""
        self._socket.send(datagram(messages))
        pending = set(range(len(messages)))
        first_errno = 0
        while pending:
            for number, error in self._receive():
                pending.discard(number)
                first_errno = first_errno or error
        if first_errno:
            raise OSError(first_errno, os.strerror(first_errno))

    def wait_until_running(self, index: int) -> None:
        """Wait until the device and its peer are up and it can transmit. Raises TimeoutError."""
        while index not in self._running:
            self._receive()

    def _receive(self) -> list[tuple[int, int]]:
        """Receive one datagram. Return the sequence number and the errno (or 0) of each acknowledgement in it."""
        answers = []
        for kind, number, body in frames.messages(self._socket.recv(65536)):
            if kind == frames.ERROR:
                answers.append((number, frames.error_number(body)))
            elif kind == RTM_NEWLINK:
                index, flags = struct.unpack_from("=4xiI", body)
                # IFF_RUNNING alone is also set while the kernel has not yet determined the device's state.
                if flags & _RUNNING == _RUNNING:
                    self._running.add(index)
        return answers


#: A destination for requests: the kernel, or a list of them.
Requests = RouteSocket | Batch
