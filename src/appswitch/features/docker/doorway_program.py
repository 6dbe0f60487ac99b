"""The program of a doorway (`doorway.py`). It runs in that container, where it can import only Python's own modules.

It adds an address to the container's interface. For each request `PROTOCOL PORT`, it sends the proxy a socket that is
bound there, or a reply without one. It exits when the proxy has closed the connection.
"""

import fcntl
import socket
import struct
import sys

_SIOCSIFADDR, _SIOCGIFNETMASK, _SIOCSIFNETMASK = 0x8916, 0x891B, 0x891C
#: `struct ifreq` with an IPv4 address (netdevice(7)).
_REQUEST = struct.Struct("16sH2x4s16x")
_BACKLOG = 4096


def main(path: str, address: str) -> None:
    _add_address(address)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as proxy:
        proxy.connect(path)
        while request := proxy.recv(64):
            protocol, port = request.split()
            with socket.socket(type=socket.SOCK_STREAM if protocol == b"tcp" else socket.SOCK_DGRAM) as sock:
                try:
                    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    sock.bind((address, int(port)))
                    if protocol == b"tcp":
                        sock.listen(_BACKLOG)
                except OSError:
                    proxy.send(b"-")
                else:
                    socket.send_fds(proxy, [b"+"], [sock.fileno()])


def _add_address(address: str) -> None:
    with socket.socket() as sock:
        reply = fcntl.ioctl(sock, _SIOCGIFNETMASK, _REQUEST.pack(b"eth0", socket.AF_INET, b""))
        for request, value in ((_SIOCSIFADDR, socket.inet_aton(address)), (_SIOCSIFNETMASK, _REQUEST.unpack(reply)[2])):
            fcntl.ioctl(sock, request, _REQUEST.pack(b"eth0:1", socket.AF_INET, value))


if __name__ == "__main__":
    main(*sys.argv[1:])
