"""For an actor: UDP servers and clients."""

import threading
import time
from socket import SOCK_DGRAM, socket

from __main__ import TIMEOUT, family_of, outcome_of


def udp(port=None, host="0.0.0.0", family=None):
    s = socket(family or family_of(host), SOCK_DGRAM)
    if port is not None:
        s.bind((host, port))
    s.settimeout(TIMEOUT)
    return s


def echo(sock, answer=lambda data: data):
    """In a thread: answer whoever sends."""

    def serve():
        while True:
            try:
                data, peer = sock.recvfrom(65535)
                sock.sendto(answer(data), peer)
            except TimeoutError:
                continue
            except OSError:
                return

    threading.Thread(target=serve, daemon=True).start()


def talk(sock, data, tries=60):
    """What a connected socket hears; again when that takes a second, for a busy machine loses datagrams."""
    sock.settimeout(1)
    for _ in range(tries):
        try:
            sock.send(data)
            return sock.recv(65535).decode()
        except TimeoutError:
            pass
    return "nothing"


def hear(sock, data, tries=60):
    """Whether the answer to this very question comes; one to a question that was asked again may come before it."""
    return any(talk(sock, data) == data.decode() for _ in range(tries))


def numbered(sock, number):
    """In a thread: answer with a number and what was asked."""
    echo(sock, lambda data: b"%d %s" % (number, data))


def whose(sock, tries=60):
    """The number of the server that answers this very question."""
    question = b"%d" % time.monotonic_ns()
    for _ in range(tries):
        number, _, asked = talk(sock, question).partition(" ")
        if asked == question.decode():
            return number
    return "nobody's"


def ask(host, port, data=b"?"):
    """What comes back, or the name of the error."""
    with udp(host=host) as s:
        s.connect((host, port))
        return outcome_of(lambda: talk(s, data))


_used_ports = set()


def ask_from_new_port(host, port):
    """Ask in a new conversation. The kernel may reuse a closed socket's port, which would continue the old one."""
    while True:
        with udp(host=host) as s:
            s.connect((host, port))
            if (own_port := s.getsockname()[1]) not in _used_ports:
                _used_ports.add(own_port)
                return outcome_of(lambda: talk(s, b"?"))
