"""The programs of test_scaling.py: `operations.py server|replicas|client|small SCALE`.

The client first opens many sockets and starts many threads; the small client does not. Then both run operations as
the test directs on their stdin. The client also gets a port of the host, and the number of an inherited connection.
An operation is a generator: the part between its two yields is measured.
"""

import contextlib
import ctypes
import fcntl
import os
import resource
import select
import socket
import struct
import sys
import threading
from socket import IPPROTO_TCP, SO_LINGER, SO_REUSEPORT, SOL_SOCKET, TCP_NODELAY

#: The usual size, which SCALE multiplies.
CONNECTIONS, LISTENERS, THREADS, INSTANCES, CONVERSATIONS = 60, 30, 10, 6, 10
SERVER_IP = "10.99.0.1"
SERVER, REPLICAS, PASSING, CHURNING = ((SERVER_IP, port) for port in (80, 81, 82, 83))
#: The addresses of services with many instances, by balancing method. `REPLICAS` has round-robin.
BALANCED = {"random": "10.99.0.2", "hash": "10.99.0.3"}
OWN_PORT = 7000
#: The client has this many more descriptors at every size, because the switch simply scans a process with fewer.
SPARE_DESCRIPTORS = 256
SIOCGIFINDEX = 0x8933
PTRACE_ATTACH = 16

OPERATIONS = {}
#: Those that must read their program's own descriptors to find a socket's duplicates. The small client runs them.
READING_DESCRIPTORS = set()
libc = ctypes.CDLL(None)


def operation(function):
    OPERATIONS[function.__name__] = function
    return function


def reads_descriptors(function):
    READING_DESCRIPTORS.add(function.__name__)
    return operation(function)


def connected(address=SERVER, sock=None):
    """Connect, and wait until the server has accepted."""
    sock = sock or socket.socket()
    sock.connect(address)
    assert sock.recv(1)
    return sock


def plain(name, kind, call):
    """Declare an operation that is one call on one of the client's sockets."""

    def run(own):
        yield
        with contextlib.suppress(BlockingIOError):
            call(getattr(own, kind))
        yield

    OPERATIONS[f"{name}_{kind}"] = run


for kind in ("connection", "listener", "unconnected"):
    plain("getsockname", kind, socket.socket.getsockname)
    plain("setsockopt", kind, lambda sock: sock.setsockopt(IPPROTO_TCP, TCP_NODELAY, 1))
    plain("getsockopt", kind, lambda sock: sock.getsockopt(IPPROTO_TCP, TCP_NODELAY))
plain("getpeername", "connection", socket.socket.getpeername)
plain("getsockopt_error", "connection", lambda sock: sock.getsockopt(SOL_SOCKET, socket.SO_ERROR))
plain("accept4_empty", "listener", socket.socket.accept)
plain("ioctl", "unconnected", lambda sock: fcntl.ioctl(sock, SIOCGIFINDEX, struct.pack("16s24x", b"lo")))


@operation
def ptrace(own):
    """A process cannot attach to itself, but the request is trapped."""
    yield
    assert libc.ptrace(PTRACE_ATTACH, os.getpid(), None, None) < 0
    yield


@operation
def getsockname_closed_descriptors(own):
    """uWSGI asks for the name of every descriptor up to its limit."""
    yield
    for number in (1, *range(100_000, 100_010)):
        assert libc.getsockname(number, ctypes.create_string_buffer(16), ctypes.byref(ctypes.c_int(16))) < 0
    yield


@operation
def getsockname_passed_connection(own):
    with connected(PASSING) as client:
        client.send(b"c")
        [fd] = socket.recv_fds(own.mailbox, 1, 1)[1]
        yield
        with socket.socket(fileno=fd) as sock:
            assert sock.getsockname() == PASSING
            yield


@operation
def getsockname_passed_listener(own):
    with connected(PASSING) as client:
        client.send(b"l")
        [fd] = socket.recv_fds(own.mailbox, 1, 1)[1]
        yield
        with socket.socket(fileno=fd) as sock:
            assert sock.getsockname()[0] == "0.0.0.0"
            yield


@operation
def getsockname_unknown_connection(own):
    """The switch has no record of a connection that the program has inherited."""
    yield
    own.inherited.getsockname()
    yield


@operation
def connect(own):
    yield
    with connected():
        yield


@operation
def connect_to_replicas(own):
    yield
    with connected(REPLICAS):
        yield


@operation
def connect_to_random_replica(own):
    yield
    with connected((BALANCED["random"], REPLICAS[1])):
        yield


@operation
def connect_to_hashed_replica(own):
    yield
    with connected((BALANCED["hash"], REPLICAS[1])):
        yield


@operation
def connect_after_listener_changes(own):
    connected(CHURNING).close()
    yield from connect(own)


@operation
def connect_after_program_starts(own):
    """The test starts the program."""
    yield from connect(own)


@operation
def connect_in_large_epoll(own):
    with socket.socket() as sock:
        own.epoll.register(sock)
        yield
        connected(sock=sock)
        yield


@operation
def connect_refused(own):
    with socket.socket() as sock:
        yield
        assert sock.connect_ex((SERVER_IP, 9))
        yield


@operation
def connect_to_host(own):
    with socket.socket() as sock:
        yield
        sock.connect(("127.0.0.1", int(sys.argv[3])))
        yield


@operation
def connect_unix(own):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        yield
        sock.connect("mailbox")
        yield


@reads_descriptors
def connect_with_duplicate(own):
    with socket.socket() as sock, sock.dup():
        yield
        connected(sock=sock)
        yield


@operation
def connect_after_epoll_create(own):
    with select.epoll():
        yield from connect(own)


@operation
def connect_after_epoll_is_replaced(own):
    """Some clients create an epoll for each wait."""
    with select.epoll():
        connected().close()
    with socket.socket() as sock, socket.socket(), select.epoll():
        yield
        connected(sock=sock)
        yield


def _use_new_epoll():
    """Connect to the host in a new epoll, and close both. Such a connect cannot skip the search for epolls."""
    with select.epoll() as loop, socket.socket() as sock:
        loop.register(sock, select.EPOLLOUT)
        yield
        sock.connect(("127.0.0.1", int(sys.argv[3])))
        yield
        assert loop.poll(0) == [(sock.fileno(), select.EPOLLOUT)]


@operation
def connect_to_host_after_epoll_create(own):
    """asyncio.run() makes an epoll each time. This one has another number than the last."""
    list(_use_new_epoll())
    with socket.socket():
        yield from _use_new_epoll()


@operation
def connect_to_host_after_epoll_is_closed(own):
    list(_use_new_epoll())
    yield from connect_to_host(own)


@operation
def connect_to_closed_listener(own):
    with socket.socket() as sock:
        with socket.create_server(("", OWN_PORT + 1)):
            yield
        assert sock.connect_ex(("127.0.0.1", OWN_PORT + 1))
        yield


def _accept(own, accept):
    with socket.create_connection(("127.0.0.1", OWN_PORT)):
        select.select([own.listener], [], [])
        yield
        os.close(accept(own.listener))
        yield


@operation
def accept(own):
    return _accept(own, lambda listener: libc.accept(listener.fileno(), None, None))


@operation
def accept4(own):
    return _accept(own, lambda listener: listener._accept()[0])


@operation
def bind(own):
    with socket.socket() as sock:
        yield
        sock.bind(("", OWN_PORT + 2))
        yield


@operation
def bind_any_port(own):
    with socket.socket() as sock:
        yield
        sock.bind(("", 0))
        yield


@operation
def bind_udp(own):
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        yield
        sock.bind(("", 0))
        yield


@operation
def bind_beside_listener(own):
    with socket.socket() as sock:
        sock.setsockopt(SOL_SOCKET, SO_REUSEPORT, 1)
        yield
        sock.bind(("", OWN_PORT))
        yield


@operation
def bind_port_of_closed_client(own):
    with socket.socket() as sock:
        sock.bind(("", OWN_PORT + 3))
        connected(sock=sock)
    with socket.socket() as sock:
        yield
        sock.bind(("", OWN_PORT + 3))
        yield


@reads_descriptors
def listen(own):
    with socket.socket() as sock:
        sock.bind(("", 0))
        yield
        sock.listen()
        yield


@operation
def epoll_create(own):
    yield
    os.close(libc.epoll_create(1))
    yield


@operation
def epoll_create1(own):
    yield
    select.epoll().close()
    yield


@operation
def landlock_create_ruleset(own):
    yield
    libc.syscall(444, bytes(16), 16, 0, 0)
    yield


@operation
def landlock_add_rule(own):
    yield
    libc.syscall(445, -1, 2, struct.pack("QQ", 2, 443), 0)
    yield


@operation
def landlock_restrict_self(own):
    """It names no ruleset, because a process can apply only 16."""
    yield
    libc.syscall(446, -1, 0, 0)
    yield


@operation
def udp_conversation(own):
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        yield
        sock.sendto(b"x", SERVER)
        sock.recv(1)
        yield


@operation
def udp_lookup(own):
    yield
    assert socket.gethostbyname("server") == SERVER_IP
    yield


@operation
def setsockopt_abort(own):
    """This comes last, because the client's later connections use TCP."""
    with own.connections.pop() as sock:
        yield
        sock.setsockopt(SOL_SOCKET, SO_LINGER, struct.pack("ii", 1, 0))
        yield


class Crowd:
    """The client's sockets and threads."""

    def __init__(self, scale):
        self.inherited = socket.socket(fileno=int(sys.argv[4]))
        self.spares = [os.eventfd(0) for _ in range(SPARE_DESCRIPTORS)]
        self.mailbox = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.mailbox.bind("mailbox")
        self.listener = socket.create_server(("", OWN_PORT), reuse_port=True)
        self.listener.setblocking(False)
        self.listeners = [socket.create_server(("", 10_000 + n)) for n in range(LISTENERS * scale)]
        self.connections = [connected() for _ in range(CONNECTIONS * scale)]
        self.connection, self.unconnected = connected(), socket.socket()
        self.conversations = [socket.socket(socket.AF_INET, socket.SOCK_DGRAM) for _ in range(CONVERSATIONS * scale)]
        for sock in self.conversations:
            sock.sendto(b"x", SERVER)
            sock.recv(1)
        self.epoll = select.epoll()
        for sock in self.connections:
            self.epoll.register(sock)
        for listener in self.listeners[: THREADS * scale]:
            threading.Thread(target=listener.accept, daemon=True).start()


def run_operations(own):
    while name := os.read(0, 100).decode():
        for _ in OPERATIONS[name](own):
            os.write(0, b".")
            os.read(0, 1)
        os.write(0, b".")


def server(scale):
    """Greet each client, and keep its connection until it closes."""
    listeners = [socket.create_server(("", port)) for _, port in (SERVER, PASSING, CHURNING)]
    listeners += [socket.create_server(("", REPLICAS[1]), reuse_port=True) for _ in range(INSTANCES * scale)]
    spares = [socket.create_server(("", 0)) for _ in range(10)]
    echo, mail = socket.socket(socket.AF_INET, socket.SOCK_DGRAM), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    echo.bind(("", SERVER[1]))
    poll, sockets = select.poll(), {sock.fileno(): sock for sock in (*listeners, echo)}
    for fd in sockets:
        poll.register(fd, select.POLLIN)
    print("ready", flush=True)
    while True:
        for fd, _ in poll.poll():
            sock = sockets[fd]
            if sock is echo:
                echo.sendto(*echo.recvfrom(1))
            elif sock in listeners:
                new = sock.accept()[0]
                if sock is listeners[2]:
                    socket.create_server(("", 9000)).close()
                new.send(b".")
                sockets[new.fileno()] = new
                poll.register(new, select.POLLIN)
            elif request := _receive(sock):
                passed = sock if request == b"c" else spares[0]
                spares.append(spares.pop(0))
                mail.sendmsg([b"."], [(SOL_SOCKET, socket.SCM_RIGHTS, struct.pack("i", passed.fileno()))], 0, "mailbox")
            else:
                poll.unregister(fd)
                sockets.pop(fd).close()


def replicas(scale):
    """Greet each client at one of many listeners."""
    listeners = [socket.create_server(("", REPLICAS[1]), reuse_port=True) for _ in range(INSTANCES * scale)]
    print("ready", flush=True)
    connections = []
    while True:
        for listener in select.select(listeners, [], [])[0]:
            connections.append(listener.accept()[0])
            connections[-1].send(b".")


def _receive(sock):
    with contextlib.suppress(ConnectionError):
        return sock.recv(1)
    return b""


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
    role, scale = sys.argv[1], int(sys.argv[2])
    if role == "server":
        server(scale)
    if role == "replicas":
        replicas(scale)
    run_operations(Crowd(scale) if role == "client" else None)
