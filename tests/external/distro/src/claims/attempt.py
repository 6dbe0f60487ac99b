"""attempt.py EXPRESSION...: evaluate each expression, and print the values or the errors' names as JSON."""

import contextlib
import ctypes
import errno
import json
import os
import select
import socket
import sys
import time

import attempts  # tests/system/sandbox/src/attempts.py

SO_NETNS_COOKIE = 71
REPLY_TIMEOUT = 1


def connect(host, port):
    return socket.create_connection((host.encode(), port))


def request(sock, site="localhost"):
    """Send an HTTP request, and return the status."""
    sock.sendall(f"GET / HTTP/1.1\r\nHost: {site}\r\n\r\n".encode())
    if not (reply := sock.recv(1000)):
        raise ConnectionResetError(errno.ECONNRESET, "closed without a reply")
    return int(reply.split()[1])


def get(host, port, site=None):
    with connect(host, port) as sock:
        return request(sock, site or f"{host}:{port}")


def udp(host, port, protocol=0, data=b"hello", source=None):
    """Send a datagram, and wait for a reply."""
    with socket.socket(type=socket.SOCK_DGRAM, proto=protocol) as sock:
        sock.settimeout(REPLY_TIMEOUT)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        if source:
            sock.bind(source)
        sock.sendto(data, (host, port))
        sock.recv(100)


def echo(host, port, data):
    """Return whether a TCP server repeats the data unchanged."""
    with connect(host, port) as sock:
        sock.settimeout(5 * REPLY_TIMEOUT)
        sock.sendall(data)
        return sock.makefile("rb").read(len(data)) == data


def closed_after(seconds, sockets):
    """Wait, and return how many of these silent connections their server has closed."""
    time.sleep(seconds)
    return len(select.select(sockets, [], [], 0)[0])


def ping(host):
    udp(host, 0, socket.IPPROTO_ICMP, b"\x08" + bytes(7))


def create(family, kind, protocol=0):
    socket.socket(family, kind, protocol).close()


def namespace(host, port, kind=socket.SOCK_STREAM):
    """Return the number of the network namespace that a connected socket belongs to."""
    with socket.socket(type=kind) as sock:
        sock.connect((host, port))
        return int.from_bytes(sock.getsockopt(socket.SOL_SOCKET, SO_NETNS_COOKIE, 8), sys.byteorder)


def disconnect(sock):
    """Disconnect a socket with AF_UNSPEC, and return it."""
    ctypes.CDLL(None).connect(sock.fileno(), bytes(16), 16)
    return sock


def await_file(path):
    while not os.path.exists(path):
        time.sleep(0.1)


def pause(name):
    """Create the file NAME.reached, and wait for NAME.resume."""
    attempts.write(f"{name}.reached")
    await_file(f"{name}.resume")


def offer_listener(port, path):
    """Pass a listener to each client of a Unix socket, with one connection waiting on it."""
    listener = socket.create_server(("", port))
    meeting = socket.create_server(path, family=socket.AF_UNIX)
    with contextlib.ExitStack() as stack:
        while True:
            receiver = stack.enter_context(meeting.accept()[0])
            stack.enter_context(connect("127.0.0.1", port))
            socket.send_fds(receiver, [b"x"], [listener.fileno()])


def receive_listener(path):
    await_file(path)
    with socket.socket(socket.AF_UNIX) as sock:
        sock.connect(path)
        return socket.socket(fileno=socket.recv_fds(sock, 1, 1)[1][0])


def outcome(expression, names):
    try:
        value = eval(expression, names)
    except socket.gaierror:
        return "unknown name"
    except OSError as error:
        return errno.errorcode.get(error.errno, str(error))
    return value if isinstance(value, int | str | list) else "done"


shared_names = vars(socket) | vars(attempts) | globals()
print("outcomes:", json.dumps([outcome(expression, shared_names) for expression in sys.argv[1:]]))
