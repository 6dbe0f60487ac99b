"""Creates a program's point-to-point network device. The relay reads its IP packets from a descriptor, one per read.

The device is TUN (Documentation/networking/tuntap.rst) if /dev/net/tun can be opened. Otherwise it is a veth pair with
a packet socket (packet(7)) on the other end, in a hidden network namespace that lives as long as that socket.

A frame is a packet with its prefix: a virtio-net header (`vnet`) if the kernel supports it for UDP, and an Ethernet
header on a packet socket. A frame can be written unchanged to another device of the same kind. A *batch* is one
frame with several UDP datagrams (GSO).
"""

import ctypes
import errno
import fcntl
import os
import socket
import struct
from typing import NamedTuple

from appswitch.linux import features, libc, netlink, vnet

MTU = 65535
"""The largest possible MTU, so that no datagram is fragmented on its way to the relay."""

TUN, PACKET = "tun", "packet"
TUN_VNET, PACKET_VNET = "tun-vnet", "packet-vnet"

_CLONE_NEWNET = 0x40000000
_TUNSETIFF, _IFF_TUN, _IFF_NO_PI, _IFF_VNET_HDR = 0x400454CA, 0x0001, 0x1000, 0x4000
_TUNSETOFFLOAD, _TUN_F_CSUM, _TUN_F_USO = 0x400454D0, 0x01, 0x20 | 0x40
_SIOCETHTOOL, _ETHTOOL_STXCSUM = 0x8946, 0x17
_ETH_P_ALL, _SOL_PACKET, _PACKET_VNET_HDR, _PACKET_IGNORE_OUTGOING = 0x0003, 263, 15, 23

# Each pair is an isolated link, so all use the same Ethernet addresses and the Ethernet header is constant.
_PROGRAM_ADDRESS = bytes([2, 0, 0, 0, 0, 1])
_RELAY_ADDRESS = bytes([2, 0, 0, 0, 0, 2])
_ETHERNET_HEADER_SIZE = 14
_PEER_NAME = "relay"
# A device without ARP sends to its own address, which is also that of every other program's device.
V4_HEADER = _PROGRAM_ADDRESS + _PROGRAM_ADDRESS + b"\x08\x00"
V6_HEADER = _PROGRAM_ADDRESS + _PROGRAM_ADDRESS + b"\x86\xdd"

LINK_HEADER_SIZE = {TUN: 0, PACKET: _ETHERNET_HEADER_SIZE, TUN_VNET: 0, PACKET_VNET: _ETHERNET_HEADER_SIZE}
"""The size of the link-layer header for each kind of device."""
PREFIX_SIZE = {
    TUN: 0,
    PACKET: _ETHERNET_HEADER_SIZE,
    TUN_VNET: vnet.SIZE,
    PACKET_VNET: vnet.SIZE + _ETHERNET_HEADER_SIZE,
}
"""The size of all headers before the IP packet in a frame, for each kind of device."""
_MAX_FRAME_SIZE = 40 + 65535 + max(PREFIX_SIZE.values())  # a batch may exceed the MTU, up to IPv6's limit


class ProgramDevice(NamedTuple):
    """A device in a program's namespace (`ifindex`), and the descriptor of its other end.

    `kind` is a key of LINK_HEADER_SIZE and must be passed along with `fd`. `fd` is non-blocking and close-on-exec. The
    device disappears when its last copy is closed.
    """

    kind: str
    fd: int
    ifindex: int


def open_device(name: str) -> ProgramDevice:
    """Create the device `name` in the current network namespace and bring it up: TUN if possible, or else veth.

    It carries packets as soon as this returns. It has no address and sends nothing by itself. Raises OSError if neither
    kind can be created; the process is then still in its original namespace.
    """
    try:
        kind, fd = _open_tun(name)
    except OSError as tun_error:
        try:
            kind, fd = _open_veth(name)
            return ProgramDevice(kind, fd, socket.if_nametoindex(name))
        except OSError as error:
            raise OSError(error.errno, f"no TUN device ({tun_error}), no veth pair ({error})") from None
    try:
        with netlink.RouteSocket() as route:
            bring_up(route, socket.if_nametoindex(name))
        return ProgramDevice(kind, fd, socket.if_nametoindex(name))
    except OSError:
        os.close(fd)
        raise


def has_header(kind: str) -> bool:
    """Return whether this kind of device puts a virtio-net header before each packet."""
    return kind in (TUN_VNET, PACKET_VNET)


def read_frame(fd: int) -> bytes:
    """Return the next packet that the program sent, with its prefix. Raises BlockingIOError if there is none."""
    return os.read(fd, _MAX_FRAME_SIZE)


def write_packet(fd: int, kind: str, packet: bytes, offload: vnet.Unfinished = vnet.FINISHED) -> None:
    """Deliver one IP packet to the program's namespace. Without a vnet header, `offload` must be `vnet.FINISHED`.

    Raises OSError, and drops the packet, if the device is full (EAGAIN, ENOBUFS) or down (EIO, ENETDOWN).
    """
    link = LINK_HEADER_SIZE[kind]
    if link:
        packet = (V4_HEADER if packet[0] >> 4 == 4 else V6_HEADER) + packet
    if has_header(kind):
        packet = vnet.pack(offload, link) + packet
    os.write(fd, packet)


def try_tun() -> None:
    """Raise OSError if this user cannot create TUN devices, even in a private network namespace."""
    os.close(_open_clone_device())


def _open_clone_device() -> int:
    if features.left_out(features.TUN):
        raise OSError(errno.ENODEV, os.strerror(errno.ENODEV))
    return os.open("/dev/net/tun", os.O_RDWR | os.O_CLOEXEC | os.O_NONBLOCK)


def _open_tun(name: str) -> tuple[str, int]:
    """Create a TUN device, and return its kind and descriptor."""
    fd = _open_clone_device()
    kind = TUN if features.left_out(features.VNET) else TUN_VNET
    flags = _IFF_TUN | _IFF_NO_PI | (_IFF_VNET_HDR if kind == TUN_VNET else 0)
    try:
        fcntl.ioctl(fd, _TUNSETIFF, struct.pack("16sH22x", name.encode(), flags))
        if kind == TUN_VNET:
            try:
                fcntl.ioctl(fd, _TUNSETOFFLOAD, _TUN_F_CSUM | _TUN_F_USO)
            except OSError:  # before Linux 6.2, batches are segmented in the sender's namespace
                fcntl.ioctl(fd, _TUNSETOFFLOAD, _TUN_F_CSUM)
    except OSError:
        os.close(fd)
        raise
    return kind, fd


def _open_veth(name: str) -> tuple[str, int]:
    """Create a veth pair that leads to a new, hidden namespace. Return its kind and the packet socket's descriptor."""
    if features.left_out(features.VETH):
        raise OSError(errno.EOPNOTSUPP, os.strerror(errno.EOPNOTSUPP))
    program_namespace = os.open("/proc/self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
    try:
        libc.call("unshare", _CLONE_NEWNET)
        try:
            hidden, end, index = _create_hidden_end(name, program_namespace)
        finally:
            libc.call("setns", program_namespace, _CLONE_NEWNET)
    finally:
        os.close(program_namespace)
    with hidden, end:
        kind = PACKET_VNET if _enable_vnet_header(end) else PACKET
        if kind == PACKET:
            _disable_checksum_offload(name)
        with netlink.RouteSocket() as route:
            bring_up(route, socket.if_nametoindex(name))
        # The link has carrier once both ends are up, but the first end transmits only after the kernel's linkwatch has
        # run. Without this wait, its first packets may be dropped.
        hidden.wait_until_running(index)
        return kind, end.detach()


def _create_hidden_end(name: str, program_namespace: int) -> tuple[netlink.RouteSocket, socket.socket, int]:
    """Create the veth pair, and bring up our end. Return a netlink socket, a packet socket and the end's ifindex."""
    pair = netlink.veth_message(_PEER_NAME, _RELAY_ADDRESS, name, _PROGRAM_ADDRESS, program_namespace, MTU)
    route = netlink.RouteSocket(watch=True)
    route.ask(pair)
    bring_up(route, socket.if_nametoindex(_PEER_NAME))
    flags = socket.SOCK_RAW | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC
    end = socket.socket(socket.AF_PACKET, flags, 0)
    end.setsockopt(_SOL_PACKET, _PACKET_IGNORE_OUTGOING, 1)
    end.bind((_PEER_NAME, _ETH_P_ALL))  # binding before it is up would make the first read fail with ENETDOWN
    return route, end, socket.if_nametoindex(_PEER_NAME)


def _enable_vnet_header(end: socket.socket) -> bool:
    """Enable the virtio-net header on the packet socket if it supports UDP batches (Linux 6.2). Return whether it
    does.
    """
    if features.left_out(features.VNET):
        return False
    end.setsockopt(_SOL_PACKET, _PACKET_VNET_HDR, 1)
    try:
        end.send(_batch_probe())  # it is dropped, because the other end is down
    except OSError as error:
        if error.errno == errno.EINVAL:
            end.setsockopt(_SOL_PACKET, _PACKET_VNET_HDR, 0)
            return False
    return True


def _batch_probe() -> bytes:
    """Return a minimal UDP batch, which a kernel without support for batches rejects with EINVAL."""
    batch = vnet.pack(vnet.Unfinished(20, 1), _ETHERNET_HEADER_SIZE)
    return batch + V4_HEADER + struct.pack("!B8xB10xHHHH", 0x45, socket.IPPROTO_UDP, 9, 9, 10, 0) + bytes(2)


def veth_recipe(name: str, program_namespace: int) -> tuple[bytes, bytes, bytes]:
    """Return what native/launcher/device.c sends: netlink requests for each end, and between them `_batch_probe`."""
    up = netlink.Batch()
    bring_up(up, 0)
    pair = netlink.veth_message(_PEER_NAME, _RELAY_ADDRESS, name, _PROGRAM_ADDRESS, program_namespace, MTU)
    hidden, own = ([netlink.by_name(message, end) for message in up.messages] for end in (_PEER_NAME, name))
    return netlink.datagram([pair, *hidden]), _batch_probe(), netlink.datagram(own)


def bring_up(route: netlink.Requests, index: int) -> None:
    try:
        route.ask(netlink.no_link_local_message(index))
    except OSError:
        pass  # without IPv6 there is no link-local address to suppress
    route.ask(netlink.link_message(index, up=True, arp=False, multicast=False, mtu=MTU))


def _disable_checksum_offload(name: str) -> None:
    """Disable checksum offload. Otherwise packets cross a veth with partial checksums, and coalesced."""
    command = ctypes.create_string_buffer(struct.pack("=II", _ETHTOOL_STXCSUM, 0), 8)
    request = struct.pack("16sN16x", name.encode(), ctypes.addressof(command))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        fcntl.ioctl(any_socket, _SIOCETHTOOL, request)
