"""Functions for an actor that uses up its source ports."""

from pathlib import Path
from socket import IPPROTO_IP, socket

_ESTABLISHED = "01"
_IP_BIND_ADDRESS_NO_PORT = 24


def narrow_ports(lowest, count):
    Path("/proc/sys/net/ipv4/ip_local_port_range").write_text(f"{lowest} {lowest + count - 1}")


def bound_without_port(address):
    sock = socket()
    sock.setsockopt(IPPROTO_IP, _IP_BIND_ADDRESS_NO_PORT, 1)
    sock.bind((address, 0))
    return sock


def real_source_ports(lowest):
    """Return the ports from `lowest` on that the kernel has given to connections in this namespace."""
    rows = [line.split() for name in ("tcp", "tcp6") for line in Path("/proc/net", name).read_text().splitlines()]
    ports = [int(row[1].rpartition(":")[2], 16) for row in rows if row[3] == _ESTABLISHED]
    return [port for port in ports if port >= lowest]
