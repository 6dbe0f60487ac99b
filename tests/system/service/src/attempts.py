"""What an actor needs for the tests of injected faults. It also needs the helpers of udp.py."""

# ruff: noqa: F821  (the actor has the other names)

import errno
import select
import signal
import struct
import threading
import time


def serve(port, host="::"):
    """Echo over TCP and UDP. Return the list of accepted connections."""
    accepted = []
    listener = listen(port, host, backlog=128)

    def copy(sock):
        while not isinstance(data := outcome_of(lambda: sock.recv(100)), str) and data:
            sock.send(data)

    def accept():
        while True:
            accepted.append(listener.accept()[0])
            threading.Thread(target=copy, args=[accepted[-1]], daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    echo(udp(port, host))
    return accepted


def attempt(host, port):
    """Return "ok" if a new connection echoes, and otherwise the name of the error."""

    def once():
        with call(host, port) as sock:
            return round_trip(sock)

    return outcome_of(once)


def round_trip(sock):
    sock.settimeout(60)
    return outcome_of(lambda: "ok" if sock.send(b"x") and sock.recv(1) else "EOF")


def conversation(host, port):
    sock = udp(host=host)
    sock.connect((host, port))
    return sock


def datagram(sock):
    """Like `round_trip`, but return "lost" after a short time."""
    sock.settimeout(0.2)
    try:
        return sock.send(b"x") and sock.recv(1) and "ok"
    except TimeoutError:
        return "lost"


def lookup(name):
    try:
        return getaddrinfo(name, 80) and "ok"
    except gaierror as error:
        return "EAI_AGAIN" if error.errno == EAI_AGAIN else str(error)


def is_silent(sock):
    """Return whether select, poll and epoll all report nothing."""
    with select.epoll() as epoll:
        epoll.register(sock)
        return not (epoll.poll(0.05) or events(sock, timeout=0) or any(select.select([sock], [sock], [sock], 0)))


def finish(sock):
    """Complete a non-blocking connect as an event loop does, and use it."""
    with select.epoll() as epoll:
        epoll.register(sock, select.EPOLLOUT)
        epoll.poll(60)
        return pending_error(sock) or round_trip(sock)


def connect_with_send_timeout(address):
    with socket() as sock:
        sock.setsockopt(SOL_SOCKET, SO_SNDTIMEO, struct.pack("ll", 0, 100_000))
        return errno.errorcode[sock.connect_ex(address)]


def connect_until_signal(address):
    """Interrupt a blocking connect as soon as it waits. Return the exception of the signal's handler."""

    def interrupt(*_):
        if sock.getsockname()[1]:
            signal.setitimer(signal.ITIMER_REAL, 0)
            raise OSError(errno.ETIME, "interrupted")

    signal.signal(signal.SIGALRM, interrupt)
    with socket() as sock:
        signal.setitimer(signal.ITIMER_REAL, 0.2, 0.2)
        return outcome_of(lambda: sock.connect(address))


def timed(function):
    started = time.monotonic()
    return function(), time.monotonic() - started


def dns_over_tcp(name):
    """Return the response code of a query over TCP."""
    query = struct.pack("!6H", 7, 0x100, 1, 0, 0, 0) + bytes([len(name)]) + name.encode() + struct.pack("!BHH", 0, 1, 1)
    with call("127.0.0.1", 53) as sock:
        sock.send(struct.pack("!H", len(query)) + query)
        return sock.recv(512)[5] & 15
