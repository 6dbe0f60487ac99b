"""Makes each call that a line of its input names, with a handler for SIGALRM that lacks SA_RESTART.

With the argument "restart", the handler has that flag at first. With "user", it is for SIGUSR1 instead.

It prints "NAME ready", makes the call after a further line, and prints the result. Unlike Python's own functions, those
of the C library do not repeat a call after EINTR.
"""

import ctypes
import errno
import os
import select
import signal
import socket
import struct
import sys

libc = ctypes.CDLL(None, use_errno=True)
BUFFER = ctypes.create_string_buffer(b"lo", 128)
SIOCGIFFLAGS = 0x8913
kept = []


def keep(file):
    kept.append(file)
    return file


def size():
    return ctypes.byref(ctypes.c_int(16))


def listener(family=socket.AF_INET, *, clients=0, backlog=8):
    server = keep(socket.socket(family))
    server.bind("" if family == socket.AF_UNIX else ("127.0.0.1", 0))
    server.listen(backlog)
    for _ in range(clients):
        client = keep(socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK))
        client.connect_ex(server.getsockname())
    return server


def connect(server, flags=0):
    name = server.getsockname()
    address = name if server.family == socket.AF_UNIX else struct.pack("!H4B8x", name[1], 127, 0, 0, 1)
    raw = struct.pack("=H", server.family) + address
    return libc.connect, keep(socket.socket(server.family, socket.SOCK_STREAM | flags)), raw, len(raw)


def connect_shared(server):
    """Prepare a connect() of a socket that a child holds too, so that the switch cannot replace it."""
    call = connect(server)
    reader, writer = os.pipe()
    if not os.fork():
        os.close(writer)
        os._exit(len(os.read(reader, 1)))
    kept.append(call)
    return call


def connect_again(timeout_us):
    """Prepare the repetition of the call of `connect_shared`, after another trapped call."""
    _, client, *_ = call = kept[-1]
    client.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, struct.pack("qq", 0, timeout_us))
    client.getsockname()
    return call


def accept(server, *, blocking=True, timeout_us=0):
    server.setblocking(blocking)
    if timeout_us:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("qq", 0, timeout_us))
    return libc.accept, server, None, None


CALLS = {
    "bind": lambda: (libc.bind, socket.socket(), struct.pack("=H14x", socket.AF_INET), 16),
    "listen": lambda: (libc.listen, socket.socket(), 1),
    "getsockname": lambda: (libc.getsockname, socket.socket(), ctypes.create_string_buffer(16), size()),
    "setsockopt": lambda: (libc.setsockopt, socket.socket(), socket.IPPROTO_TCP, socket.TCP_NODELAY, size(), 4),
    "ioctl": lambda: (libc.ioctl, socket.socket(), SIOCGIFFLAGS, BUFFER),
    "epoll_create": lambda: (libc.epoll_create1, 0),
    "udp_socket": lambda: (libc.socket, socket.AF_INET, socket.SOCK_DGRAM, 0),
    "connect": lambda: connect(listener()),
    "connect_nonblocking": lambda: connect(listener(), socket.SOCK_NONBLOCK),
    "connect_unix": lambda: connect(listener(socket.AF_UNIX)),
    "accept_queued": lambda: accept(listener(clients=1)),
    "accept_nonblocking": lambda: accept(listener(), blocking=False),
    "accept": lambda: accept(listener()),
    "accept_unix": lambda: accept(listener(socket.AF_UNIX)),
    "accept_timed": lambda: accept(listener(), timeout_us=300_000),
    "connect_full": lambda: connect(listener(clients=4, backlog=0)),
    "connect_shared_full": lambda: connect_shared(listener(clients=4, backlog=0)),
    "connect_again_timed": lambda: connect_again(timeout_us=300_000),
    "connect_unix_full": lambda: connect(listener(socket.AF_UNIX, clients=2, backlog=0)),
    "epoll_wait": lambda: (libc.epoll_wait, select.epoll(), BUFFER, 1, 300),
    "clear_sa_restart": lambda: (libc.siginterrupt, signal.SIGALRM, 1),
    "send_on_last": lambda: (libc.send, kept[-1], BUFFER, 1, socket.MSG_DONTWAIT),
}

if sys.argv[1:] == ["restart"]:
    libc.signal(signal.SIGALRM, libc.getpid)
else:
    signal.signal(signal.SIGUSR1 if sys.argv[1:] == ["user"] else signal.SIGALRM, lambda *_: None)
for line in sys.stdin:
    name = line.strip()
    function, *arguments = CALLS[name]()
    values = [each.fileno() if hasattr(each, "fileno") else each for each in arguments]
    os.write(1, f"{name} ready\n".encode())
    sys.stdin.readline()
    result = "ok" if function(*values) >= 0 else errno.errorcode[ctypes.get_errno()]
    os.write(1, f"{name} = {result}\n".encode())
