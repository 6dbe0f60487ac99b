"""Functions for an actor that is one program of the placement test's application."""

import errno
import os
import select
import socket as net
import threading
from contextlib import suppress

_TYPES = {"tcp": net.SOCK_STREAM, "udp": net.SOCK_DGRAM}
_TIMEOUT = 20
_closers = {}


def _describe(address):
    """Return what an application can rely on in its peer's address, which is only whether it is loopback."""
    address = address.removeprefix("::ffff:")
    return address if address.startswith("127.") or address == "::1" else "other"


def _serve(sock, label, stop):
    while stop not in select.select([sock, stop], [], [])[0]:
        with suppress(OSError):
            if sock.type == net.SOCK_DGRAM:
                _, peer = sock.recvfrom(100)
                sock.sendto(f"{label} from {_describe(peer[0])}".encode(), peer)
            else:
                connection, peer = sock.accept()
                with connection:
                    connection.send(f"{label} from {_describe(peer[0])}".encode())


def open_server(label, protocol, address, port, forked):
    """Serve in a thread, or in a child that calls listen() itself. Return the port."""
    sock = net.socket(net.AF_INET6 if ":" in address else net.AF_INET, _TYPES[protocol])
    sock.setsockopt(net.SOL_SOCKET, net.SO_REUSEADDR, protocol == "tcp")
    sock.bind((address, port))
    ours, theirs = net.socketpair()

    def serve():
        if protocol == "tcp":
            sock.listen()
        theirs.send(b".")
        _serve(sock, label, theirs)

    def close():
        ours.send(b".")
        if forked:
            os.waitpid(child, 0)
        else:
            thread.join()
        for each in (sock, ours, theirs):
            each.close()

    if not forked:
        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
    elif (child := os.fork()) == 0:
        try:
            for other, _ in _closers.values():
                other.close()
            ours.close()
            serve()
        finally:
            os._exit(0)
    ours.recv(1)
    _closers[label] = sock, close
    return sock.getsockname()[1]


def close_server(label):
    """Close a server. The trapped call after that returns when the switch has had its turn."""
    _closers.pop(label)[1]()
    with net.socket() as sock:
        sock.getsockname()


def request(protocol, host, port, blocking):
    """Return the answer to one request, which is never repeated, or the name of its error."""
    family, kind, _, _, address = net.getaddrinfo(host, port, type=_TYPES[protocol])[0]
    with net.socket(family, kind) as sock:
        try:
            sock.settimeout(None if blocking else _TIMEOUT)
            sock.connect(address)
            sock.settimeout(_TIMEOUT)
            if protocol == "udp":
                sock.send(b"?")
            return sock.recv(100).decode()
        except OSError as error:
            return errno.errorcode.get(error.errno, "timeout")
