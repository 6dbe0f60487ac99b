"""Creates the network device through which a program sends UDP, and reads and writes the packets at its far side.

The relay, the process that forwards programs' datagrams, holds that far side as a descriptor. There are two kinds:
- TAP (Documentation/networking/tuntap.rst), if /dev/net/tun can be opened. Without a MAC address it is TUN.
- Otherwise, or if it imitates a container's device, a veth pair. Its peer device is in a hidden network namespace, with
  a packet socket (packet(7)) bound to it. That namespace lives as long as the socket.

Each read or write transfers one *frame*: [virtio-net header] [Ethernet header] IP packet. The first header (`vnet.py`)
is present if the kernel supports it for UDP, and the second unless it is TUN. A frame can be written unchanged to
another device of the same kind and MAC address. With the first header, one GSO packet can hold several UDP datagrams.
"""

import ctypes
import errno
import fcntl
import os
import socket
import struct
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux import features, libc
from appswitch.linux.events import nonblocking
from appswitch.linux.network import netlink, vnet
from appswitch.linux.network.ethernet import Interface
from appswitch.linux.sockets import buffers
from appswitch.linux.sockets.sockopt import SIOCGIFFLAGS

MTU = 65535
"""The largest possible MTU, so that no datagram is fragmented on its way to the relay. A container has its engine's."""
#: Packets that may wait for the relay at a TUN or TAP device. A veth pair has the buffer of its packet socket instead.
QUEUE_LENGTH = 8192
#: Below this MTU, the kernel disables IPv6 on a device.
_MIN_MTU = 1280

#: The kinds of device: TUN, TAP or a veth pair with a packet socket, each without or with the virtio-net header.
TUN, TAP, PACKET = "tun", "tap", "packet"
TUN_VNET, TAP_VNET, PACKET_VNET = _VNET_KINDS = "tun-vnet", "tap-vnet", "packet-vnet"
#: The kinds that /dev/net/tun creates.
TUNTAP_KINDS = (TUN, TUN_VNET, TAP, TAP_VNET)

_TUNSETIFF, _IFF_TUN, _IFF_NO_PI, _IFF_VNET_HDR = 0x400454CA, 0x0001, 0x1000, 0x4000
_IFF_TAP = 0x0002
_SIOCGIFHWADDR = 0x8927
_TUNGETIFF = 0x800454D2
_TUNSETOFFLOAD, _TUN_F_CSUM, _TUN_F_USO = 0x400454D0, 0x01, 0x20 | 0x40
_SIOCETHTOOL, _ETHTOOL_GLINK, _ETHTOOL_STXCSUM = 0x8946, 0x0A, 0x17
_IFF_UP = 0x1
_IFF_MULTICAST = 0x1000
_ETH_P_ALL, _SOL_PACKET, _PACKET_VNET_HDR, _PACKET_IGNORE_OUTGOING = 0x0003, 263, 15, 23

# Each pair is an isolated link, so devices without a MAC address of their own can all use the same ones.
_PROGRAM_ADDRESS = bytes([2, 0, 0, 0, 0, 1])
_RELAY_ADDRESS = bytes([2, 0, 0, 0, 0, 2])
_ETHERNET_HEADER_SIZE = 14
_PEER_NAME = "relay"
# A device without ARP sends to its own address. These are the headers of one that has the usual address.
V4_HEADER = _PROGRAM_ADDRESS + _PROGRAM_ADDRESS + b"\x08\x00"
V6_HEADER = _PROGRAM_ADDRESS + _PROGRAM_ADDRESS + b"\x86\xdd"

LINK_HEADER_SIZE = {TUN: 0, TUN_VNET: 0} | dict.fromkeys((TAP, TAP_VNET, PACKET, PACKET_VNET), _ETHERNET_HEADER_SIZE)
"""The size of the link-layer header for each kind of device."""
PREFIX_SIZE = {kind: size + (vnet.SIZE if kind in _VNET_KINDS else 0) for kind, size in LINK_HEADER_SIZE.items()}
"""The size of all headers before the IP packet in a frame, for each kind of device."""
#: A GSO packet may exceed the MTU, up to an IPv6 header and the largest payload.
_MAX_FRAME_SIZE = 40 + 65535 + max(PREFIX_SIZE.values())
_frame = memoryview(bytearray(_MAX_FRAME_SIZE))


class ProgramDevice(NamedTuple):
    """A device in a program's namespace (`ifindex`), and the descriptor through which the relay uses it.

    `kind` is a key of LINK_HEADER_SIZE and must be passed along with `fd`. `fd` is non-blocking and close-on-exec. The
    device disappears when its last copy is closed.
    """

    kind: str
    fd: int
    ifindex: int


def open_device(
    name: str, like: Interface | None = None, *, mac: bytes = b"", multicast: bool = False
) -> ProgramDevice:
    """Create the device `name` in the current network namespace and bring it up: TAP if possible, or else veth.

    It carries packets as soon as this returns. It has no address and sends nothing by itself. Raises OSError if neither
    kind can be created; the process is then still in its original namespace. With `like`, a veth pair with that
    Ethernet device's address, MTU and indexes is preferred, which needs root. Without `mac`, TUN replaces TAP.
    """
    if like is not None and like.mac:
        for indexes in ((like.link or like.ifindex + 1, like.ifindex), (0, 0)):  # an index may be taken
            with suppress(OSError):
                kind, fd = _open_veth(name, like.mac, indexes, like.mtu, multicast=multicast)
                return ProgramDevice(kind, fd, socket.if_nametoindex(name))
    try:
        kind, fd = _open_tun(name, is_tap=bool(mac))
    except OSError as tun_error:
        try:
            kind, fd = _open_veth(name, mac or _PROGRAM_ADDRESS, multicast=multicast)
            return ProgramDevice(kind, fd, socket.if_nametoindex(name))
        except OSError as error:
            raise OSError(error.errno, f"no TUN device ({tun_error}), no veth pair ({error})") from None
    try:
        index = socket.if_nametoindex(name)
        with netlink.RouteSocket() as route:
            if mac:
                route.ask(netlink.mac_address_message(index, mac))
            bring_up(route, index, multicast=multicast, mtu=max_mtu(kind))
        return ProgramDevice(kind, fd, index)
    except OSError:
        os.close(fd)
        raise


def max_mtu(kind: str) -> int:
    """Return the largest MTU for a kind of device. TAP counts its Ethernet header, but receives longer packets too."""
    return MTU - _ETHERNET_HEADER_SIZE if kind in (TAP, TAP_VNET) else MTU


def mac_address(beside: socket.socket, name: str) -> bytes:
    """Return the address of an Ethernet device in the namespace of the socket `beside`. Raises OSError."""
    return fcntl.ioctl(beside, _SIOCGIFHWADDR, struct.pack("16s24x", name.encode()))[18:24]


def has_vnet_header(kind: str) -> bool:
    return kind in _VNET_KINDS


def read_frame(fd: int) -> bytes:
    """Return the next packet that the program sent, with its prefix. Raises BlockingIOError if there is none."""
    return bytes(_frame[: nonblocking.read_into(fd, _frame)])


def sender_of(frame: bytes, kind: str) -> bytes:
    """Return the MAC address of the device that sent a frame, or b"" if this kind has none."""
    return frame[PREFIX_SIZE[kind] - 8 : PREFIX_SIZE[kind] - 2] if LINK_HEADER_SIZE[kind] else b""


def write_packet(fd: int, kind: str, packet: bytes, offload: vnet.Unfinished = vnet.FINISHED, mac: bytes = b"") -> None:
    """Deliver one IP packet to the program's namespace. Without a vnet header, `offload` must be `vnet.FINISHED`.

    `mac` is the address of the receiving device, unless that has the usual one.
    Raises OSError, and drops the packet, if the device is full (EAGAIN, ENOBUFS) or down (EIO, ENETDOWN).
    """
    link_size = LINK_HEADER_SIZE[kind]
    if link_size:
        packet = mac + (V4_HEADER if packet[0] >> 4 == 4 else V6_HEADER)[len(mac) :] + packet
    if has_vnet_header(kind):
        packet = vnet.pack(offload, link_size) + packet
    nonblocking.write(fd, (packet,))


def open_tun_control() -> int:
    """Open /dev/net/tun. Raises OSError if this user cannot create TUN devices, even in a private network namespace."""
    if features.left_out(features.TUN):
        raise OSError(errno.ENODEV, os.strerror(errno.ENODEV))
    return os.open("/dev/net/tun", os.O_RDWR | os.O_CLOEXEC | os.O_NONBLOCK)


def tun_name(fd: int) -> str:
    """Return the name of the TUN device behind a descriptor. Raises OSError."""
    return os.fsdecode(fcntl.ioctl(fd, _TUNGETIFF, bytes(40))[:16].partition(b"\0")[0])


def _open_tun(name: str, *, is_tap: bool) -> tuple[str, int]:
    """Create a TUN or TAP device, and return its kind and descriptor."""
    fd = open_tun_control()
    plain_kind, vnet_kind = (TAP, TAP_VNET) if is_tap else (TUN, TUN_VNET)
    kind = plain_kind if features.left_out(features.VNET) else vnet_kind
    flags = (_IFF_TAP if is_tap else _IFF_TUN) | _IFF_NO_PI | (_IFF_VNET_HDR if kind == vnet_kind else 0)
    try:
        fcntl.ioctl(fd, _TUNSETIFF, struct.pack("16sH22x", name.encode(), flags))
        if kind == vnet_kind:
            try:
                fcntl.ioctl(fd, _TUNSETOFFLOAD, _TUN_F_CSUM | _TUN_F_USO)
            except OSError:  # before Linux 6.2, GSO packets are segmented in the sender's namespace
                fcntl.ioctl(fd, _TUNSETOFFLOAD, _TUN_F_CSUM)
    except OSError:
        os.close(fd)
        raise
    return kind, fd


def _open_veth(
    name: str, mac: bytes, indexes: tuple[int, int] = (0, 0), mtu: int = MTU, *, multicast: bool
) -> tuple[str, int]:
    """Create a veth pair that leads to a new, hidden namespace. Return its kind and the packet socket's descriptor."""
    if features.left_out(features.VETH):
        raise OSError(errno.EOPNOTSUPP, os.strerror(errno.EOPNOTSUPP))
    with libc.closing_fd(os.open("/proc/self/ns/net", os.O_RDONLY | os.O_CLOEXEC)) as program_namespace:
        libc.call_named(os.unshare, os.CLONE_NEWNET)
        try:
            peer_route, packet_socket, peer_index = _create_veth_pair(name, mac, indexes, program_namespace)
        finally:
            libc.call_named(os.setns, program_namespace, os.CLONE_NEWNET)
    with peer_route, packet_socket:
        kind = PACKET_VNET if _enable_vnet_header(packet_socket) else PACKET
        if kind == PACKET:
            _ethtool(name, _ETHTOOL_STXCSUM)  # otherwise packets cross a veth with partial checksums, and coalesced
        with netlink.RouteSocket() as route:
            bring_up(route, socket.if_nametoindex(name), multicast=multicast, mtu=mtu)
        _ethtool(name, _ETHTOOL_GLINK)  # since Linux 6.8, this updates its state now instead of within a second
        buffers.enlarge(packet_socket)
        # The peer came up first, so it transmits only after the kernel has noticed that the link is up (linkwatch).
        # Without this wait, its first packets may be dropped.
        peer_route.wait_until_running(peer_index)
        return kind, packet_socket.detach()


def _create_veth_pair(
    name: str, mac: bytes, indexes: tuple[int, int], program_namespace: int
) -> tuple[netlink.RouteSocket, socket.socket, int]:
    """Create the pair from inside the hidden namespace, and bring up the peer device, which stays there.

    Return a netlink socket of that namespace, the packet socket, and the peer's ifindex.
    """
    route = netlink.RouteSocket(watch=True)
    route.ask(netlink.veth_message(_PEER_NAME, _RELAY_ADDRESS, name, mac, program_namespace, MTU, indexes))
    index = socket.if_nametoindex(_PEER_NAME)
    bring_up(route, index)
    packet_socket = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC, 0)
    packet_socket.setsockopt(_SOL_PACKET, _PACKET_IGNORE_OUTGOING, 1)
    packet_socket.bind((_PEER_NAME, _ETH_P_ALL))  # binding before it is up would fail the first read with ENETDOWN
    return route, packet_socket, index


def _enable_vnet_header(packet_socket: socket.socket) -> bool:
    """Enable the virtio-net header if packet sockets support UDP GSO (Linux 6.2). Return whether they do."""
    if features.left_out(features.VNET):
        return False
    packet_socket.setsockopt(_SOL_PACKET, _PACKET_VNET_HDR, 1)
    try:
        packet_socket.send(_gso_test_frame())  # it is dropped, because the program's device is still down
    except OSError as error:
        if error.errno == errno.EINVAL:
            packet_socket.setsockopt(_SOL_PACKET, _PACKET_VNET_HDR, 0)
            return False
    return True


def _gso_test_frame() -> bytes:
    """Return a frame with two UDP datagrams of one byte, which a kernel without UDP GSO rejects with EINVAL."""
    ip_header = struct.pack("!B8xB10x", 0x45, socket.IPPROTO_UDP)  # version and header length, protocol
    udp = struct.pack("!HHHH", 9, 9, 10, 0) + bytes(2)  # ports (discard), length, checksum, payload
    offload = vnet.Unfinished(start=len(ip_header), segment=1)
    return vnet.pack(offload, _ETHERNET_HEADER_SIZE) + V4_HEADER + ip_header + udp


def veth_recipe(name: str, program_namespace: int) -> tuple[bytes, bytes, bytes]:
    """Return the three messages with which the C launcher (native/launcher/device.c) does what `_open_veth` does.

    They are: netlink requests for the hidden namespace, the GSO test frame, and requests for the program's namespace.
    """
    up_requests = netlink.Batch()
    bring_up(up_requests, 0)  # the indexes are not known yet, so the devices are addressed by name
    create_pair = netlink.veth_message(_PEER_NAME, _RELAY_ADDRESS, name, _PROGRAM_ADDRESS, program_namespace, MTU)
    peer_up = [netlink.by_name(message, _PEER_NAME) for message in up_requests.messages]
    device_up = [netlink.by_name(message, name) for message in up_requests.messages]
    return netlink.datagram([create_pair, *peer_up]), _gso_test_frame(), netlink.datagram(device_up)


def has_multicast(name: str) -> bool:
    """Return whether a device of the current namespace has IFF_MULTICAST. Raises OSError."""
    return bool(_flags(name) & _IFF_MULTICAST)


def is_up(name: str) -> bool:
    """Return whether a device of the current namespace is up. Raises OSError."""
    return bool(_flags(name) & _IFF_UP)


def _flags(name: str) -> int:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        answer = fcntl.ioctl(any_socket, SIOCGIFFLAGS, struct.pack("16s24x", os.fsencode(name)))
    return int(struct.unpack_from("H", answer, 16)[0])


def bring_up(route: netlink.Requests, index: int, *, multicast: bool = False, mtu: int = MTU) -> None:
    """Bring a device up without ARP or a link-local address, so that it sends nothing by itself."""
    with suppress(OSError):  # without IPv6 there is no link-local address to prevent
        route.ask(netlink.no_link_local_message(index))
    route.ask(netlink.link_message(index, up=True, arp=False, multicast=multicast, mtu=min(max(mtu, _MIN_MTU), MTU)))


def lengthen_queue(route: netlink.Requests, index: int, *, keep_qdisc: bool = False) -> None:
    """Let a burst wait at a TUN or TAP device.

    The default qdisc never holds a packet there, but would allocate three more queues of that length. A container keeps
    it nevertheless, because any other would count as the container's own configuration.
    """
    if not keep_qdisc:
        with suppress(OSError):  # the kernel has no traffic control
            route.ask(netlink.no_qdisc_message(index))
    route.ask(netlink.queue_length_message(index, QUEUE_LENGTH))


def _ethtool(name: str, number: int) -> None:
    """Give a device the ethtool command with this number, and the value 0."""
    command = ctypes.create_string_buffer(struct.pack("=II", number, 0), 8)
    request = struct.pack("16sN16x", name.encode(), ctypes.addressof(command))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        fcntl.ioctl(any_socket, _SIOCETHTOOL, request)
