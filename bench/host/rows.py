"""Helper commands that table.py runs against a switch's service table. Each prints its timings in nanoseconds.

fill TABLE HOST COUNT       write COUNT services and names of a host, as the router does
look TABLE HOST COUNT N     look up N random services; each line has the time by address and the time by name
stir TABLE SECONDS          change a row of another host ten times a second
listen FILE                 under the switch: bind, listen and close until FILE exists; prints the time in listen()
"""

from __future__ import annotations

import os
import random
import socket
import sys
import time
from collections.abc import Callable

from appswitch.model.address import pack
from appswitch.model.identity import Claim, Identity
from appswitch.model.service import Service
from appswitch.table.codec import service_key
from appswitch.table.store import Table

PORT = 80
TAGS = (("group", "bench"),)


def vip(number: int) -> bytes:
    """Return the virtual IP of a synthetic service."""
    return pack(f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}")


def name(host: str, number: int) -> str:
    """Return the name of a synthetic service."""
    return f"{host}-service-{number}"


def row(host: str, number: int, since: float = 1.0) -> Service:
    """Return the table row of a synthetic service."""
    return Service(
        vip(number),
        PORT,
        1,
        number,
        name(host, number),
        TAGS,
        bytes(16),
        True,
        "",
        ("192.0.2.1", 40000),
        "round-robin",
        "auto",
        since,
        os.geteuid(),
        0,
        host=host,
        epoch=b"8 octets",
    )


def fill(path: str, host: str, count: str) -> None:
    """Write the services and then their names, and print the time of each write."""
    table = Table(path)
    rows = [row(host, number) for number in range(int(count))]
    changes = {service_key(service): service for service in rows}
    claims = {
        service.vip: [Claim(service.name, service.vip, service.uid, True, False, number + 1, host)]
        for number, service in enumerate(rows)
    }
    for write in (lambda: table.apply_host_changes(host, changes), lambda: table.apply_host_claims(host, claims)):
        print(_time_ns(write))
    table.close()


def look(path: str, host: str, count: str, times: str) -> None:
    """Time lookups by address, as connect() does them, and by name, as DNS does."""
    table = Table(path, readonly=True)
    client = Identity("bench", vip(1 << 23), TAGS, os.geteuid())
    numbers = random.choices(range(int(count)), k=2 * int(times))
    for done, wanted in enumerate([(vip(number), name(host, number)) for number in numbers]):
        address = _time_ns(lambda w=wanted: table.lookup(w[0], PORT, client=client))  # type: ignore[misc]
        alias = _time_ns(lambda w=wanted: table.vip_of(w[1]))  # type: ignore[misc]
        if done >= int(times):  # the first half only warms the page cache
            print(address, alias)
    table.close()


def stir(path: str, seconds: str) -> None:
    """Keep changing another host's row, whose virtual IP no client connects to."""
    table = Table(path)
    end = time.monotonic() + float(seconds)
    while time.monotonic() < end:
        service = row("stirred", 1 << 22, time.time())
        table.apply_host_changes("stirred", {service_key(service): service})
        time.sleep(0.1)
    table.close()


def listen(until: str) -> None:
    """Time listen() on a new port each time, until the file `until` exists."""
    port = 1024
    while not os.path.exists(until):
        with socket.socket() as sock:
            sock.bind(("", port))
            print(_time_ns(sock.listen), flush=True)
        port = port + 1 if port < 60000 else 1024
        time.sleep(0.002)


def _time_ns(action: Callable[[], object]) -> int:
    start = time.perf_counter_ns()
    action()
    return time.perf_counter_ns() - start


if __name__ == "__main__":
    {"fill": fill, "look": look, "stir": stir, "listen": listen}[sys.argv[1]](*sys.argv[2:])
