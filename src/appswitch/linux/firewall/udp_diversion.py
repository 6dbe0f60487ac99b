"""Makes the datagrams that a network namespace sends to its own closed ports leave through its device instead.

The kernel decides for each datagram, so nothing changes when ports are bound or closed. In the syntax of nft(8), each
address family gets this table, with one `dup` rule for each address:

    chain input {
        type filter hook input priority 2147483646
        meta l4proto != udp accept
        iif != lo accept
        socket transparent <= 1 accept       # a socket receives it
        meta mark 0x61737764 accept          # the relay has sent it
        ip daddr 100.64.1.2 dup to 192.0.0.8 device as0 drop
        udp sport 53 accept                  # on loopback, DNS is the switch's
        udp dport 53 accept
        ip daddr 127.0.0.0/8 dup to 192.0.0.8 device as0 drop
    }

The kernel accepts ::1 from no device but loopback, so packets with that address come back through a raw socket.
"""

import errno
import fcntl
import os
import socket
import struct
from collections.abc import Collection
from contextlib import ExitStack
from ipaddress import ip_address

from appswitch.linux import features
from appswitch.linux.firewall import nftables
from appswitch.linux.firewall.nftables import expression
from appswitch.linux.isolation import other_namespace
from appswitch.linux.sockets.sockopt import DNS_PORT, LOOPBACK_INDEX, SIOCGIFINDEX

_MARK = 0x61737764
#: `dup` needs a next hop, which the device ignores. These are the dummy addresses of RFC 7600 and RFC 6666.
_NEXT_HOPS = {socket.AF_INET: "192.0.0.8", socket.AF_INET6: "100::1"}
#: The offset of the destination address in the IP header.
_DESTINATION_OFFSETS = {socket.AF_INET: 16, socket.AF_INET6: 24}
#: With this MTU, loopback fragments no IPv6 datagram. The rules could not tell to which socket a fragment belongs.
_LOOPBACK_MTU = 65535 + 40
_SIOCSIFMTU = 0x8922
_INTERFACE_REQUEST = struct.Struct("16si20x")  # struct ifreq, with a name and a number

# From linux/netfilter/nf_tables.h.
_VERDICT_REGISTER, _REGISTER, _SECOND_REGISTER = range(3)
_DROP, _ACCEPT = range(2)
_EQUAL = 0
_NOT_EQUAL = 1
_LESS_OR_EQUAL = 3
_NETWORK_HEADER = 1
_TRANSPORT_HEADER = 2
_META_MARK = 3
_META_IIF = 4
_META_L4PROTO = 16
_SOCKET_TRANSPARENT = 0


class UdpDiversion:
    """The diversion in the namespace of the socket `beside`, which the caller owns. The rules outlive this object."""

    def __init__(self, beside: socket.socket) -> None:
        self._beside = beside
        self._netfilter: socket.socket | None = None
        self._raw: socket.socket | None = None

    def install(self, device: str, addresses: Collection[bytes], *, dns: bool) -> None:
        """Divert these packed addresses. 127.0.0.1 stands for 127/8. Raises OSError.

        Port 53 of loopback is diverted only with `dns`.
        """
        if features.left_out(features.NFTABLES):
            raise OSError(errno.EOPNOTSUPP, os.strerror(errno.EOPNOTSUPP))
        if self._netfilter is None:
            self._netfilter = self._open(socket.AF_NETLINK, nftables.NETLINK_NETFILTER)
        index = self._configure(SIOCGIFINDEX, device)
        rules: dict[int, list[list[bytes]]] = {}
        for address in sorted(addresses, key=lambda each: (_is_loopback(each), each)):
            family = socket.AF_INET if len(address) == 4 else socket.AF_INET6
            family_rules = rules.setdefault(family, _exceptions())
            if _is_loopback(address) and not dns:  # each family has one such address
                family_rules += _dns_exceptions()
            family_rules.append(_diversion(family, address, index))
        nftables.set_own_rules(self._netfilter, rules)
        if socket.AF_INET6 in rules:
            self._configure(_SIOCSIFMTU, "lo", _LOOPBACK_MTU)

    def send_on_loopback(self, packet: bytes) -> None:
        """Deliver an IPv6 packet with a complete checksum as if the namespace had sent it itself. Raises OSError."""
        if self._raw is None:
            with ExitStack() as on_failure:
                raw = on_failure.enter_context(self._open(socket.AF_INET6, socket.IPPROTO_RAW))
                raw.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, _MARK)
                on_failure.pop_all()
            self._raw = raw
        self._raw.sendto(packet, socket.MSG_DONTWAIT, ("::1", 0))

    def close_netlink(self) -> None:
        """Close the socket that `install` has used. Right after a change, that blocks for an RCU grace period."""
        if self._netfilter is not None:
            self._netfilter.close()
            self._netfilter = None

    def close(self) -> None:
        self.close_netlink()
        if self._raw is not None:
            self._raw.close()

    def _open(self, family: int, protocol: int) -> socket.socket:
        return other_namespace.socket_beside(self._beside.fileno(), family, socket.SOCK_RAW, protocol)

    def _configure(self, request: int, device: str, value: int = 0) -> int:
        """Get or set one of a device's numbers (netdevice(7))."""
        answer = fcntl.ioctl(self._beside, request, _INTERFACE_REQUEST.pack(device.encode(), value))
        return int(_INTERFACE_REQUEST.unpack(answer)[1])


def _is_loopback(address: bytes) -> bool:
    return ip_address(address).is_loopback


def _exceptions() -> list[list[bytes]]:
    """Return the rules for the packets that stay in the namespace."""
    conditions = [
        [_meta(_META_L4PROTO), _compare(_NOT_EQUAL, bytes([socket.IPPROTO_UDP]))],
        [_meta(_META_IIF), _compare(_NOT_EQUAL, struct.pack("=I", LOOPBACK_INDEX))],
        [  # The expression ends its rule if there is no socket. The comparison is always true, but nft(8) expects one.
            expression("socket", _SOCKET_TRANSPARENT, _REGISTER),
            _compare(_LESS_OR_EQUAL, b"\1"),
        ],
        [_meta(_META_MARK), _compare(_EQUAL, struct.pack("=I", _MARK))],
    ]
    return [[*condition, _verdict(_ACCEPT)] for condition in conditions]


def _dns_exceptions() -> list[list[bytes]]:
    """Return the rules that keep the packets from and to port 53 in the namespace."""
    return [[*_has_bytes(_TRANSPORT_HEADER, offset, DNS_PORT.to_bytes(2)), _verdict(_ACCEPT)] for offset in (0, 2)]


def _diversion(family: socket.AddressFamily, address: bytes, index: int) -> list[bytes]:
    """Return the rule that moves the packets for an address to the device with this index."""
    prefix = address[:1] if family == socket.AF_INET and address[0] == 127 else address
    return [
        *_has_bytes(_NETWORK_HEADER, _DESTINATION_OFFSETS[family], prefix),
        expression("immediate", _REGISTER, nftables.value(socket.inet_pton(family, _NEXT_HOPS[family]))),
        expression("immediate", _SECOND_REGISTER, nftables.value(struct.pack("=I", index))),
        expression("dup", _REGISTER, _SECOND_REGISTER),
        _verdict(_DROP),
    ]


def _has_bytes(header: int, offset: int, expected: bytes) -> list[bytes]:
    return [expression("payload", _REGISTER, header, offset, len(expected)), _compare(_EQUAL, expected)]


def _meta(key: int) -> bytes:
    return expression("meta", _REGISTER, key)


def _compare(operator: int, operand: bytes) -> bytes:
    return expression("cmp", _REGISTER, operator, nftables.value(operand))


def _verdict(code: int) -> bytes:
    return expression("immediate", _VERDICT_REGISTER, nftables.verdict(code))
