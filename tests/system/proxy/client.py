"""The functions that a program of these tests has, beside those of `system.grants.world.HELPERS`."""

import errno
import os
import select
import socket


def tunnel(host, port=7, blocking=True):
    """Return "proxy" if the scripted proxy greets and echoes, "direct" if a server only echoes, or else the error."""
    try:
        family, *_, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        with socket.socket(family) as sock:
            sock.settimeout(None if blocking else 30)
            sock.connect(address)
            assert sock.getpeername() == address
            return way_of(sock)
    except socket.gaierror:
        return "unknown"
    except OSError as error:
        return errno.errorcode[error.errno]


def way_of(sock):
    sock.settimeout(30)
    sock.sendall(b"!")
    data = b""
    while not data.endswith(b"!") and (more := sock.recv(100)):
        data += more
    return {b"SSH-2.0-greeting\r\n!": "proxy", b"!": "direct"}.get(data, repr(data))


def begin(host, port=7):
    """Start a non-blocking connect, and return its socket."""
    address = host if ":" in host else socket.gethostbyname(host)
    sock = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
    sock.setblocking(False)
    assert sock.connect_ex((address, port)) == errno.EINPROGRESS
    return sock


def is_pending(sock):
    return not select.select([], [sock], [], 0)[1]


def finish(sock):
    select.select([], [sock], [], 30)
    code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
    return errno.errorcode[code] if code else way_of(sock)


def tunnel_with_two_descriptors_of_an_epoll(host):
    """Connect as Rust's tokio does, and wait for the greeting with the same registration."""
    with select.epoll() as poller, select.epoll.fromfd(os.dup(poller.fileno())), begin(host) as sock:
        poller.register(sock, select.EPOLLIN | select.EPOLLOUT | select.EPOLLET)
        assert poller.poll(30)
        if code := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            return errno.errorcode[code]
        while not poller.poll(30)[0][1] & select.EPOLLIN:
            pass
        return way_of(sock)


def query(name):
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    return bytes.fromhex("000101000001000000000000") + labels + bytes.fromhex("0000010001")


def rcode_within(seconds, name):
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.settimeout(seconds)
        sock.sendto(query(name), ("127.0.0.1", 53))
        return sock.recv(512)[3] & 15


def proxy_variables():
    return sorted(name for name in os.environ if name.lower().endswith("_proxy"))
