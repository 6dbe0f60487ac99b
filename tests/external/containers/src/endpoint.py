"""endpoint.py serve NAME PORT [TIMES] | ask ADDRESS PORT TIMES: what both sides of a connection to a Service see."""

import errno
import signal
import socket
import sys


def _shown(address):
    return f"{address[0].removeprefix('::ffff:')}:{address[1]}"


def serve(name, port, times=sys.maxsize):
    """After so many connections it closes its listener, and keeps running."""
    listener = socket.create_server(("", int(port)), family=socket.AF_INET6, dualstack_ipv6=True)
    for turn in range(1, int(times) + 1):
        with listener.accept()[0] as sock:
            if turn == int(times):
                listener.close()
            sock.sendall(f"{name} {_shown(sock.getsockname())} {_shown(sock.getpeername())}".encode())
    signal.pause()


def ask(address, port, times):
    """Prints each different outcome: NAME, the server's getsockname(), our getpeername(), and our address."""
    outcomes = set()
    for turn in range(int(times)):
        try:
            with socket.create_connection((address, int(port)), timeout=30 if turn % 2 else None) as sock:
                peer, own = _shown(sock.getpeername()), sock.getsockname()
                name, server, client = sock.makefile().read().split()
                assert client == _shown(own), (client, own)
                outcomes.add(f"{name} {server} {peer} {own[0]}")
        except OSError as error:
            outcomes.add(errno.errorcode.get(error.errno, str(error)))
    print(*sorted(outcomes), sep="\n")


globals()[sys.argv[1]](*sys.argv[2:])
