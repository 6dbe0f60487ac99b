"""Generates the three eBPF (tcx) programs that forward datagrams between two programs' namespaces.

`as0` is a program's network device. The hub is a private namespace with a veth pair to each program's (`hub.py`).
"""

import socket
import struct

from appswitch.linux.bpf.assembler import R0, R1, R2, R3, R4, R5, R6, R7, R8, R10, Assembler

#: The Ethernet address of every device on the path, so that each device accepts every frame.
MAC_ADDRESS = bytes([2, 0, 0, 0, 0, 1])
_ETHERNET_SIZE = 14

#: The map's key: the ifindex of the sender's veth in the hub, the IP version, and the zero-padded `conntrack.Key`.
KEY = struct.Struct("=II36s")
#: The map's value: the ifindex of the receiver's veth in the hub, the last datagram's time (monotonic ns), and a count.
VALUE = struct.Struct("=I4xQQ")

# From linux/bpf.h: helper numbers, return codes and flags, and offsets in struct __sk_buff.
_LOOKUP, _KTIME, _STORE_BYTES, _REDIRECT, _LOAD_BYTES, _CHANGE_HEAD, _REDIRECT_PEER = 1, 5, 9, 23, 26, 43, 155
_TCX_NEXT, _TCX_DROP, _F_INGRESS = -1, 2, 1
_SKB_PROTOCOL, _SKB_IFINDEX = 16, 40
_IPV4, _IPV6, _UDP = 0x0800, 0x86DD, 17
_VALUE_LAST_SEEN, _VALUE_COUNT = 8, 16
# Stack offsets. An IP header is loaded so that its addresses and ports land in the key, at `_KEY_ADDRESSES`.
_STACK_KEY = -48
_KEY_ADDRESSES = _STACK_KEY + 8
_STACK_ETHERNET = -72


def sender_program(map_fd: int, hub_ifindex: int, veth_ifindex: int, *, ethernet: bool) -> bytes:
    """Return the program for the egress of `as0`. It redirects offloaded datagrams to the veth `veth_ifindex`.

    All other packets continue to the relay. `hub_ifindex` is that veth's peer in the hub. `ethernet` says whether the
    packets of `as0` already have Ethernet headers.
    """
    asm = Assembler()
    asm.mov(R6, R1)  # calls preserve R6 to R8: the packet, the map's value, and the time
    _emit_lookup(asm, map_fd, hub_ifindex, _ETHERNET_SIZE if ethernet else 0, "pass")
    asm.mov(R7, R0)
    asm.call(_KTIME)
    asm.mov(R8, R0)
    if not ethernet:
        asm.mov(R1, R6)
        asm.mov(R2, _ETHERNET_SIZE)
        asm.mov(R3, 0)
        asm.call(_CHANGE_HEAD)  # make room for an Ethernet header
        asm.jump("pass", "!=", R0, 0)
    asm.store_bytes(R10, _STACK_ETHERNET, MAC_ADDRESS * 2)
    asm.load(R1, R6, _SKB_PROTOCOL, 4)
    asm.store(R10, _STACK_ETHERNET + 12, R1, 2)
    asm.mov(R1, R6)
    asm.mov(R2, 0)
    asm.address(R3, _STACK_ETHERNET)
    asm.mov(R4, _ETHERNET_SIZE)
    asm.mov(R5, 0)
    asm.call(_STORE_BYTES)  # copy the Ethernet header, built on the stack, into the packet
    asm.jump("drop", "!=", R0, 0)
    asm.store(R7, _VALUE_LAST_SEEN, R8, 8)
    asm.mov(R1, 1)
    asm.increment(R7, _VALUE_COUNT, R1)
    asm.mov(R1, veth_ifindex)
    asm.mov(R2, 0)
    asm.call(_REDIRECT)
    asm.exit()
    _emit_return(asm, "pass", _TCX_NEXT)
    _emit_return(asm, "drop", _TCX_DROP)
    return asm.assemble()


def hub_program(map_fd: int) -> bytes:
    """Return the hub's program, which redirects to the receiver. It repeats the lookup: senders are not trusted."""
    asm = Assembler()
    asm.mov(R6, R1)
    _emit_lookup(asm, map_fd, None, _ETHERNET_SIZE, "drop")
    asm.load(R1, R0, 0, 4)  # the receiver's ifindex
    asm.mov(R2, 0)
    asm.call(_REDIRECT_PEER)
    asm.exit()
    _emit_return(asm, "drop", _TCX_DROP)
    return asm.assemble()


def receiver_program(device: int, mac: bytes = b"") -> bytes:
    """Return the program for the receiver's veth. It makes packets arrive on `as0`, whose ifindex is `device`.

    `mac` is the address of `as0`, unless that is MAC_ADDRESS.
    """
    asm = Assembler()
    if mac:
        asm.store_bytes(R10, _STACK_ETHERNET, mac + MAC_ADDRESS)
        asm.mov(R2, 0)
        asm.address(R3, _STACK_ETHERNET)
        asm.mov(R4, len(mac))
        asm.mov(R5, 0)
        asm.call(_STORE_BYTES)
    asm.mov(R1, device)
    asm.mov(R2, _F_INGRESS)
    asm.call(_REDIRECT)
    asm.exit()
    return asm.assemble()


def _emit_lookup(asm: Assembler, map_fd: int, hub_ifindex: int | None, packet_offset: int, on_miss: str) -> None:
    """Emit code that looks up the packet in R6 and leaves the map's value in R0.

    The code jumps to `on_miss` if there is no entry, or if the packet is not unfragmented UDP without IP options. If
    `hub_ifindex` is None, the key uses the device on which the packet arrived.
    """
    asm.load(R1, R6, _SKB_PROTOCOL, 4)
    asm.jump("v4", "==", R1, socket.htons(_IPV4))
    asm.jump(on_miss, "!=", R1, socket.htons(_IPV6))

    header = _KEY_ADDRESSES - 8
    _emit_load(asm, packet_offset, header, 44, on_miss)  # the IPv6 header and both ports
    asm.load(R1, R10, header + 6, 1)
    asm.jump(on_miss, "!=", R1, _UDP)
    asm.store(R10, _STACK_KEY + 4, 6, 4)
    asm.jump("lookup")

    asm.label("v4")
    header = _KEY_ADDRESSES - 12
    _emit_load(asm, packet_offset, header, 24, on_miss)  # the IPv4 header and both ports
    asm.load(R1, R10, header, 1)
    asm.jump(on_miss, "!=", R1, 0x45)  # version 4, no options
    asm.load(R1, R10, header + 9, 1)
    asm.jump(on_miss, "!=", R1, _UDP)
    asm.load(R1, R10, header + 6, 2)
    asm.jump(on_miss, "&", R1, socket.htons(0x3FFF))  # a fragment
    for offset in range(12, 36, 4):  # pad the key with zeros
        asm.store(R10, _KEY_ADDRESSES + offset, 0, 4)
    asm.store(R10, _STACK_KEY + 4, 4, 4)

    asm.label("lookup")
    if hub_ifindex is None:
        asm.load(R1, R6, _SKB_IFINDEX, 4)
        asm.store(R10, _STACK_KEY, R1, 4)
    else:
        asm.store(R10, _STACK_KEY, hub_ifindex, 4)
    asm.map(R1, map_fd)
    asm.address(R2, _STACK_KEY)
    asm.call(_LOOKUP)
    asm.jump(on_miss, "==", R0, 0)


def _emit_load(asm: Assembler, packet_offset: int, stack_offset: int, size: int, on_miss: str) -> None:
    """Emit code that copies `size` bytes of the packet to the stack, or jumps to `on_miss` if it is too short."""
    asm.mov(R1, R6)
    asm.mov(R2, packet_offset)
    asm.address(R3, stack_offset)
    asm.mov(R4, size)
    asm.call(_LOAD_BYTES)
    asm.jump(on_miss, "!=", R0, 0)


def _emit_return(asm: Assembler, label: str, result: int) -> None:
    asm.label(label)
    asm.mov(R0, result)
    asm.exit()
