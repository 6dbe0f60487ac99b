"""Many clients in one process. It prints `ready` first, and the number of failures for each reason last, as JSON.

    pressure_clients.py COMMAND TARGET COUNT    makes COUNT attempts once its standard input is closed
    pressure_clients.py bystander REDIS ECHO    uses these two servers until then

An attempt returns the reason for its failure, or "" if it succeeded.
"""

import asyncio
import contextlib
import errno
import ipaddress
import json
import os
import select
import socket
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import NamedTuple

SO_RCVBUFFORCE = 33
BYSTANDER_TIMEOUT = 5
CURL = ["curl", "-fs", "--connect-timeout", "20", "-m", "30", "-o", "/dev/null", "-w", "%{exitcode}\n"]


class Exchange(NamedTuple):
    """A request, the beginning of its reply, and the seconds that a client waits for that."""

    kind: socket.SocketKind
    port: int
    request: bytes
    reply: bytes
    timeout: float


REDIS = Exchange(socket.SOCK_STREAM, 6379, b"PING\r\n", b"+PONG", 90)
HTTP = Exchange(socket.SOCK_STREAM, 80, b"GET / HTTP/1.0\r\n\r\n", b"HTTP/1.1 200", 90)
ECHO = Exchange(socket.SOCK_DGRAM, 7, b"hello", b"hello", 30)
LARGE_ECHO = ECHO._replace(request=bytes(1400), reply=bytes(1400))


async def attempt(exchange: Exchange, address: str, sockets: contextlib.ExitStack, delay: float) -> str:
    loop = asyncio.get_running_loop()
    await asyncio.sleep(delay)
    try:
        sock = sockets.enter_context(socket.socket(type=exchange.kind | socket.SOCK_NONBLOCK))
        async with asyncio.timeout(exchange.timeout):
            await loop.sock_connect(sock, (address, exchange.port))
            await loop.sock_sendall(sock, exchange.request)
            reply = await loop.sock_recv(sock, 2048)
    except OSError as error:
        return errno.errorcode.get(error.errno, type(error).__name__)
    return "" if reply.startswith(exchange.reply) else f"the reply {reply[:40]!r}"


async def attempt_all(exchange: Exchange, addresses: Sequence[str]) -> list[str]:
    """Make an attempt for each address, and keep all sockets open. UDP clients start a millisecond apart."""
    interval = 0.001 if exchange.kind == socket.SOCK_DGRAM else 0
    with contextlib.ExitStack() as sockets:
        attempts = (attempt(exchange, address, sockets, index * interval) for index, address in enumerate(addresses))
        return await asyncio.gather(*attempts)


def clients(exchange: Exchange, name: str, count: int) -> list[str]:
    try:
        address = socket.gethostbyname(name)
    except socket.gaierror as error:
        return [str(error)] * count
    return asyncio.run(attempt_all(exchange, [address] * count))


def reconnect(name: str, count: int) -> list[str]:
    """Connect all clients, disconnect them, and connect them again. Both connections of a client must work."""
    before = clients(REDIS, name, count)
    after = clients(REDIS, name, count)
    return [first or second for first, second in zip(before, after, strict=True)]


def poll(first_address: str, count: int) -> list[str]:
    addresses = [str(ipaddress.ip_address(first_address) + index) for index in range(count)]
    return asyncio.run(attempt_all(ECHO, addresses))


def burst(name: str, count: int) -> list[str]:
    """Send all datagrams from one socket, and then read their echoes. Their lengths vary, as those of StatsD do."""
    datagrams = [b"shop.%d.%s:1|c" % (index, b"x" * (index % 23)) for index in range(count)]
    missing = set(datagrams)
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        for option in (socket.SO_RCVBUF, SO_RCVBUFFORCE):
            with contextlib.suppress(PermissionError):
                sock.setsockopt(socket.SOL_SOCKET, option, 4 << 20)
        sock.connect((name, ECHO.port))
        for datagram in datagrams:
            sock.send(datagram)
        while missing and select.select([sock], [], [], ECHO.timeout)[0]:
            missing.discard(sock.recv(2048))
    return ["lost"] * len(missing)


def lookups(domain: str, count: int) -> list[str]:
    """Call getaddrinfo() in many threads at once, each for a name that no cache has."""
    barrier = threading.Barrier(count, timeout=120)

    def look_up(index: int) -> str:
        barrier.wait()
        try:
            socket.getaddrinfo(f"site-{os.getpid()}-{index}.{domain}".encode(), 80)
        except OSError as error:
            return str(error)
        return ""

    threading.stack_size(256 << 10)
    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(look_up, range(count)))


def serial_curl(name: str, count: int) -> list[str]:
    codes = subprocess.run([*CURL, f"http://{name}/[1-{count}]"], stdout=subprocess.PIPE, text=True).stdout.split()
    return ["" if code == "0" else f"curl error {code}" for code in codes] + ["curl ended"] * (count - len(codes))


def parallel_curl(name: str, count: int) -> list[str]:
    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(lambda _: serial_curl(name, 1)[0], range(count)))


def bystander(redis: str, echo: str) -> Iterator[str]:
    """Look up and ask both servers ten times a second. A slow attempt counts as a failure."""
    while True:
        for exchange, name in ((REDIS, redis), (ECHO, echo)):
            started_at = time.monotonic()
            [reason] = clients(exchange._replace(timeout=BYSTANDER_TIMEOUT), name, 1)
            if not reason and time.monotonic() - started_at > BYSTANDER_TIMEOUT:
                reason = "slow"
            yield f"{name}: {reason}" if reason else ""
        if select.select([sys.stdin], [], [], 0.1)[0]:
            return


COMMANDS = {
    "redis": partial(clients, REDIS),
    "http": partial(clients, HTTP),
    "datagrams": partial(clients, ECHO),
    "large-datagrams": partial(clients, LARGE_ECHO),
    "reconnect": reconnect,
    "poll": poll,
    "burst": burst,
    "lookups": lookups,
    "serial-curl": serial_curl,
    "parallel-curl": parallel_curl,
}


def main(command: str, *arguments: str) -> None:
    print("ready", flush=True)
    if command == "bystander":
        reasons = bystander(*arguments)
    else:
        target, count = arguments
        sys.stdin.read()
        reasons = COMMANDS[command](target, int(count))
    print(json.dumps(Counter(filter(None, reasons))))


if __name__ == "__main__":
    main(*sys.argv[1:])
