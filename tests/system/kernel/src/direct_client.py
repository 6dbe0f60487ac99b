"""The client of test_kernel_direct.py: `direct_client.py SCENE...` prints what it sees of connections to `web`.

The server sends its view of the addresses as a line of JSON, and then echoes.
"""

import errno
import json
import os
import select
import socket
import sys

WEB = ("10.9.0.1", 80)
WEB_OVER_IPV6 = ("fd61:7070:7377:6974:6368:0:a09:1", 80)
OPTIONS = [(socket.IPPROTO_TCP, socket.TCP_NODELAY), (socket.SOL_SOCKET, socket.SO_KEEPALIVE)]
TIMEOUT = 60


def describe(sock):
    """Return a connected socket's properties, after checking that it carries data and that the server agrees."""
    seen = {
        "blocking": os.get_blocking(sock.fileno()),
        "inheritable": sock.get_inheritable(),
        "family": sock.getsockopt(socket.SOL_SOCKET, socket.SO_DOMAIN),
        "options": [sock.getsockopt(*option) for option in OPTIONS],
        "source": sock.getsockname()[0],
        "peer": sock.getpeername(),
        "again": [sock.connect_ex(sock.getpeername()) for _ in range(2)],
    }
    ports = [sock.getpeername()[1], sock.getsockname()[1]]
    sock.settimeout(TIMEOUT)
    sock.sendall(b"request")
    sock.shutdown(socket.SHUT_WR)
    with sock.makefile() as reply:
        names = json.loads(reply.readline())
        assert reply.read() == "request"
    assert [name[1] for name in names] == ports
    return seen | {"at the server": [name[0] for name in names]}


def plain(family=socket.AF_INET, address=WEB):
    with socket.socket(family) as sock:
        sock.connect(address)
        return describe(sock)


def ipv6():
    return plain(socket.AF_INET6, WEB_OVER_IPV6)


def with_options():
    with socket.socket() as sock:
        sock.set_inheritable(True)
        for option in OPTIONS:
            sock.setsockopt(*option, 1)
        sock.connect(WEB)
        return describe(sock)


def registered(sock=None):
    with sock or socket.socket() as sock, select.epoll() as epoll:
        sock.setblocking(False)
        epoll.register(sock, select.EPOLLOUT)
        assert sock.connect_ex(WEB) == errno.EINPROGRESS
        assert epoll.poll(TIMEOUT) == [(sock.fileno(), select.EPOLLOUT)]
        return describe(sock)


def duplicated():
    with socket.socket() as sock, sock.dup() as duplicate:
        sock.connect(WEB)
        return describe(duplicate)


def shared():
    sock = socket.socket()
    done = os.eventfd(0)
    if not (child := os.fork()):
        os.eventfd_read(done)
        os._exit(0 if sock.getsockname()[1] else 1)
    try:
        return registered(sock)
    finally:
        os.eventfd_write(done, 1)
        assert os.waitpid(child, 0)[1] == 0


def bound():
    with socket.socket() as sock:
        sock.bind(("", 4000))
        sock.connect(WEB)
        return describe(sock)


if __name__ == "__main__":
    print(json.dumps({scene: globals()[scene]() for scene in sys.argv[1:]}))
