"""What tests of the kernel generator share."""

import os
import socket
import struct
from pathlib import Path

import pytest

from appswitch.features.kernel import objects
from appswitch.linux.isolation import control_groups
from support.program import wait_until

KERNEL = ("--generator", "kernel")


def need_hooks():
    if os.geteuid() != 0 or control_groups.own() is None:
        pytest.skip("the kernel generator needs root and cgroup2")
    if not any(objects.DIRECTORY.glob(f"*{objects.SUFFIX}")):
        pytest.skip("the kernel generator is not built: run `make bpf`")


def group_of(pid):
    """The directory of a process's control group."""
    line = next(line for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines() if line.startswith("0::"))
    return Path(control_groups.own().mount + line[3:])


def flows(host):
    return host.cli("flows", "-o", "json")


def await_flow(host, /, **wanted):
    wait_until(lambda: any(wanted.items() <= row.items() for row in flows(host)), lambda: f"{wanted}: {flows(host)}")


def transport(host, client, server, port=80):
    """The path that a new connection takes, as `ps --connections` shows it."""
    local = client(f"held = call({server!r}, {port}); mine = held.getsockname()[1]") or client("mine")
    rows = host.cli("ps", "--connections", "-o", "json")
    client("held.close()")
    return next(row["transport"] for row in rows if row["side"] == "client" and row["local"].endswith(f":{local}"))


def await_transport(host, client, server, wanted, port=80):
    wait_until(lambda: transport(host, client, server, port) == wanted, lambda: f"the path {wanted}: {flows(host)}")


def real_port(host, actor, listener):
    """Where a listener really is. Its program is told the virtual port."""
    inode = actor(f"os.fstat({listener}.fileno()).st_ino")
    lines = host.namespace.do("ss", "-Hltne").splitlines()
    return int(next(line for line in lines if f" ino:{inode} " in line).split()[3].rpartition(":")[2])


def with_checksum(segment, source, destination):
    """A TCP segment between these IPv4 addresses."""
    segment = bytearray(segment)
    segment[16:18] = bytes(2)
    pseudo = socket.inet_aton(source) + socket.inet_aton(destination) + struct.pack("!HH", 6, len(segment))
    segment[16:18] = (-int.from_bytes(pseudo + segment) % 0xFFFF).to_bytes(2)
    return segment


def connect_from(namespace, address, port):
    """A process outside AppSwitch connects. Returns its socket, or the error's type."""
    try:
        return namespace.call(lambda: socket.create_connection((address, port), 60))
    except OSError as error:
        return type(error)
