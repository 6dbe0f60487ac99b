"""A container has two network namespaces: the engine's, where outsiders arrive, and its program's."""

from __future__ import annotations

import socket
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from appswitch.dns import resolv_conf
from appswitch.launch import confine, host_files, namespace_setup
from appswitch.linux import other_namespace, ports, sock_diag


def socket_beside(pid: int) -> int:
    """A sock_diag socket in the process's namespace, which lives as long."""
    with other_namespace.of_process(pid):
        return sock_diag.open_socket().detach()


def hostname_of(pid: int) -> str:
    with other_namespace.of_process(pid, "uts"):
        return socket.gethostname()


def leads_outside(pid: int) -> bool:
    """Has the process's namespace a default route?"""
    if any(line.split()[7] == "0" * 8 for line in Path(f"/proc/{pid}/net/route").read_text().splitlines()):
        return True
    six = Path(f"/proc/{pid}/net/ipv6_route")
    routes = map(str.split, six.read_text().splitlines() if six.exists() else ())
    return any(words[1] == "00" and words[-1] != "lo" for words in routes)


def furnish(
    pid: int, listener: int, engine: int, plan: namespace_setup.Plan, sysctls: Mapping[str, str]
) -> confine.Handover:
    """Make the new namespace of a process like that of any program. OSError.

    `engine`: a socket in the engine's namespace. `sysctls`: the container's.
    """
    with other_namespace.of_socket(engine):
        first_port = ports.first_unprivileged()
    with other_namespace.of_process(pid):
        for name, value in sysctls.items():
            if name.startswith("net."):
                with suppress(FileNotFoundError):  # of a device of the engine's
                    Path("/proc/sys", name.replace(".", "/")).write_text(value)
        around = namespace_setup.furnish(plan)
        Path(ports.FIRST_UNPRIVILEGED).write_text(str(first_port))
        return confine.handover(listener, around, [sock_diag.open_socket().detach() for _ in range(3)])


def resolvers(of_engine: bytes) -> list[str]:
    """The servers in the engine's resolv.conf."""
    return [address[0] for _, address in resolv_conf.parse(of_engine.decode(errors="replace")).servers]


def engine_address(hosts: bytes, hostname: str) -> str:
    """The address that the engine has given a container, by its hosts file; empty if none."""
    lines = map(str.split, reversed(hosts.decode(errors="replace").splitlines()))
    return next((words[0] for words in lines if hostname in words[1:] and not words[0].startswith(("127.", "::"))), "")


def hosts_file(of_engine: bytes, hostname: str, vip: str, others: Mapping[str, str]) -> bytes:
    """The engine's file with virtual IPs: the container's own, and those of `others` by their engine's addresses."""
    lines = []
    for line in of_engine.splitlines(keepends=True):
        first = b"".join(line.split()[:1])
        virtual = others.get(first.decode(errors="replace"))
        lines.append(line.replace(first, virtual.encode(), 1) if first and virtual else line)
    return host_files.hosts(b"".join(lines) or b"127.0.0.1\tlocalhost\n::1\tlocalhost\n", hostname, vip)
