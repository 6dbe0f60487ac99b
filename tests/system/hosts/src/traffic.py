"""For an actor: a server of TCP and UDP, and clients that keep sending requests to it."""

import itertools
import threading
from collections import Counter
from socket import MSG_WAITALL, SOCK_DGRAM, socket

from __main__ import TIMEOUT, call, listen, outcome_of, story

PAUSE = 0.02  # seconds between two requests of one client
RETRY = 1.0  # seconds after which a datagram is sent again

#: By client, how often each outcome occurred.
outcomes = {}
_stopping, _clients, _numbers = threading.Event(), [], itertools.count()


def _start(function, *arguments):
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread


def serve():
    """Send back whatever arrives at port 80. After any error, the server stops answering."""
    listener, datagrams = listen(80, backlog=512), socket(type=SOCK_DGRAM)
    datagrams.bind(("", 80))

    def echo(sock):
        with sock:
            while data := sock.recv(4096):
                sock.sendall(data)

    def accept():
        while True:
            _start(echo, listener.accept()[0])

    def answer():
        while True:
            datagrams.sendto(*datagrams.recvfrom(4096))

    _start(accept)
    _start(answer)


def _request():
    return b"%064d" % next(_numbers)


def _by_tcp(sock):
    sock.sendall(request := _request())
    answer = sock.recv(len(request), MSG_WAITALL)
    return "answered" if answer == request else f"received {answer!r}"


def _by_udp(sock):
    request = _request()
    for attempt in range(int(TIMEOUT / RETRY)):
        sock.send(request)
        try:
            while sock.recv(4096) != request:  # an earlier request may be answered twice
                pass
        except TimeoutError:
            continue
        return "repeated" if attempt else "answered"
    return "unanswered"


def _udp_to(name):
    sock = socket(type=SOCK_DGRAM)
    sock.settimeout(RETRY)
    sock.connect((name, 80))
    return sock


def _new_tcp(name):
    with call(name, 80) as sock:
        return _by_tcp(sock)


def _new_udp(name):
    with _udp_to(name) as sock:
        return _by_udp(sock)


def _repeat(label, request, pause=PAUSE):
    seen = outcomes[label] = Counter()

    def run():
        while not _stopping.wait(pause):
            seen[outcome_of(request)] += 1

    _clients.append(_start(run))


def keep_connecting(name):
    """Look the name up and connect to it for each request."""
    _repeat(f"new TCP to {name}", lambda: _new_tcp(name))
    _repeat(f"new UDP to {name}", lambda: _new_udp(name), 5 * PAUSE)


def keep_talking(name):
    """Send all requests over one connection and one UDP socket."""
    stream, datagrams = call(name, 80), _udp_to(name)
    ends = story(stream)
    _repeat(f"kept TCP to {name}", lambda: _by_tcp(stream) if story(stream) == ends else f"addresses {story(stream)}")
    _repeat(f"kept UDP to {name}", lambda: _by_udp(datagrams))


def stop():
    """Wait for the requests that are under way. Return whether all have ended."""
    _stopping.set()
    for thread in _clients:
        thread.join(TIMEOUT)
    return not any(thread.is_alive() for thread in _clients)
