"""Helper commands that table.py runs against a switch's service table.

fill TABLE HOST COUNT       write COUNT services and names of a host, as the router does
stir TABLE SECONDS          change a row of another host ten times a second
"""

import os
import sys
import time

from appswitch.model.address import pack
from appswitch.model.identity import Claim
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
    """Write the services and then their names."""
    table = Table(path)
    rows = [row(host, number) for number in range(int(count))]
    changes = {service_key(service): service for service in rows}
    claims = {
        service.vip: [Claim(service.name, service.vip, service.uid, True, False, number + 1, host)]
        for number, service in enumerate(rows)
    }
    table.apply_host_changes(host, changes)
    table.apply_host_claims(host, claims)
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


if __name__ == "__main__":
    {"fill": fill, "stir": stir}[sys.argv[1]](*sys.argv[2:])
