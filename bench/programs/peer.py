"""A client and server of one-byte transactions. It replaces transact.c, with the same arguments, without a C compiler.

The interpreter's overhead makes it slower, but equally on both sides of every comparison.
"""

from __future__ import annotations

import argparse
import select
import socket
import sys
import time


def serve_blocking(listener: socket.socket) -> None:
    """Serve forever: accept, read one byte, reply with that byte plus 1, and close."""
    while True:
        sock, _ = listener.accept()
        with sock:
            byte = sock.recv(1)
            if byte:
                sock.send(bytes([byte[0] + 1]))


def serve_polling(listener: socket.socket) -> None:
    """Serve like `serve_blocking`, but from an epoll loop with non-blocking sockets."""
    listener.setblocking(False)
    poller = select.epoll()
    poller.register(listener, select.EPOLLIN)
    connections: dict[int, socket.socket] = {}

    def answer(sock: socket.socket) -> bool:
        try:
            byte = sock.recv(1)
        except BlockingIOError:
            return False
        if byte:
            sock.send(bytes([byte[0] + 1]))
        sock.close()
        return True

    while True:
        for fd, _ in poller.poll():
            if fd in connections:
                answer(connections.pop(fd))
                continue
            try:
                sock, _ = listener.accept()
            except BlockingIOError:
                continue
            sock.setblocking(False)
            key = sock.fileno()
            if not answer(sock):
                poller.register(sock, select.EPOLLIN)
                connections[key] = sock


def client(host: str, port: int, warm_up: int, count: int) -> None:
    """Run transactions in sequence. Print the nanoseconds that each spent in connect, exchange and close."""
    address = socket.getaddrinfo(host, port, socket.AF_INET, socket.SOCK_STREAM)[0][4]
    timings: list[tuple[int, int, int]] = []
    for number in range(-warm_up, count):
        started = time.monotonic_ns()
        sock = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
        sock.connect(address)
        connected = time.monotonic_ns()
        sock.send(b"a")
        reply = sock.recv(1)
        answered = time.monotonic_ns()
        sock.close()
        closed = time.monotonic_ns()
        if reply != b"b":
            sys.exit("peer: a wrong byte came back")
        if number >= 0:
            timings.append((connected - started, answered - connected, closed - answered))
    for row in timings:
        print(*row)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    server_parser = commands.add_parser("server")
    server_parser.add_argument("address")
    server_parser.add_argument("port", type=int)
    server_parser.add_argument("mode", choices=["blocking", "polling"])
    client_parser = commands.add_parser("client")
    client_parser.add_argument("host")
    for name in ("port", "warm_up", "count"):
        client_parser.add_argument(name, type=int)
    args = parser.parse_args()
    if args.command == "server":
        with socket.create_server((args.address, args.port)) as listener:
            (serve_blocking if args.mode == "blocking" else serve_polling)(listener)
    else:
        client(args.host, args.port, args.warm_up, args.count)


if __name__ == "__main__":
    main()
