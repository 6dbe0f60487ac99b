"""What the tests of the tunnel share."""

import socket
from contextlib import suppress
from pathlib import Path

from support.constants import environment_with
from support.hosts import PATIENCE
from support.needs import need
from support.program import wait_until
from system.secure import using
from system.secure.using import await_reached

IN_KERNEL = Path("/sys/module/wireguard").exists()
_TRANSFER = """
def transfer(name):
    with call(name, 80) as sock:
        sock.sendall(bytes(100_000))
        return len(sock.makefile('rb').read(100_000)) == 100_000
"""


def measuring_every(seconds, folder):
    """Return the environment of a switch that waits this long between routine measurements of an MTU."""
    return environment_with(folder, {"model.secure.path_mtu.ROUTINE_INTERVAL": seconds})


def tunnel_to(host, other):
    return next((row["tunnel"] for row in host.members() if row["name"] == using.name_of(other)), None) or {}


def await_tunnel(host, other, **expected):
    wait_until(
        lambda: expected.items() <= tunnel_to(host, other).items(),
        lambda: f"{expected} from {host} to {other}: {tunnel_to(host, other)}",
        PATIENCE,
    )


def inner(host):
    return using.identity(host).host.address


def transfers(actor, name):
    await_reached(actor, name)
    actor(_TRANSFER)
    return actor(f"transfer({name!r})")


def nft(host, *words, text=None):
    return host.namespace.do(need("nft"), *words, text=text)


def can_connect(host, address):
    with suppress(ConnectionRefusedError):
        host.namespace.call(lambda: socket.create_connection(address, PATIENCE)).close()
        return True
    return False
