"""Formats the lines of /proc/net/tcp and /proc/net/tcp6 (Documentation/networking/proc_net_tcp.rst)."""

import struct
from socket import AF_INET, AF_INET6

from appswitch.linux.sockets.sock_diag import LISTEN, SocketWithStorage

#: The file for each address family.
NAMES: dict[int, str] = {AF_INET: "tcp", AF_INET6: "tcp6"}
_COLUMNS = "st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode"
#: Lines have a fixed width. The kernel pads only those of IPv4.
_WIDTHS: dict[int, int] = {AF_INET: 149, AF_INET6: 199}


def header(family: int) -> bytes:
    if family == AF_INET:
        return _padded(family, f"  sl  local_address rem_address   {_COLUMNS}")
    return f"  sl  {'local_address':38}{'remote_address':38}{_COLUMNS}\n".encode()


def line(index: int, sock: SocketWithStorage, local: tuple[bytes, int], peer: tuple[bytes, int]) -> bytes:
    """Return a socket's line, with these addresses (as IPv6) and ports. Timers and congestion state are zero."""
    unsent = 0 if 1 << sock.state == LISTEN else sock.send_queue  # sock_diag has a listener's backlog there
    return _padded(
        sock.family,
        f"{index:4}: {_endpoint(sock.family, *local)} {_endpoint(sock.family, *peer)} {sock.state:02X} "
        f"{unsent:08X}:{sock.receive_queue:08X} 00:00000000 00000000 {sock.uid:5}        0 {sock.inode} 1 "
        "0000000000000000 0 0 0 0 -1",
    )


def _endpoint(family: int, address: bytes, port: int) -> str:
    words = struct.unpack("=4I", address)[3 if family == AF_INET else 0 :]
    return "".join(f"{word:08X}" for word in words) + f":{port:04X}"


def _padded(family: int, text: str) -> bytes:
    return f"{text:{_WIDTHS[family]}}\n".encode()
