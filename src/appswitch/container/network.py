"""A container has two network namespaces: the engine's, where outsiders arrive, and its program's."""

from __future__ import annotations

import fcntl
import os
import socket
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from appswitch.launch import confine, namespace_setup
from appswitch.linux import addresses, other_namespace, ports, routes, sock_diag
from appswitch.linux.capabilities import SIOCGSKNS
from appswitch.linux.sockopt import SO_NETNS_COOKIE
from appswitch.model.containers.container import Attachment

_SYSCTL_FOLDERS = ("/proc/sys/net/core", "/proc/sys/net/ipv4", "/proc/sys/net/ipv6", "/proc/sys/net/unix")


def socket_beside(pid: int) -> int:
    """A sock_diag socket in the process's namespace, which lives as long."""
    with other_namespace.of_process(pid):
        return sock_diag.open_socket().detach()


def path_of(engine: int) -> str:
    """A path of a socket's namespace. It is valid while this process lives."""
    return f"/proc/{os.getpid()}/fd/{fcntl.ioctl(engine, SIOCGSKNS)}"


def sandbox_of(engine: int) -> int:
    """The cookie of a socket's namespace."""
    with socket.socket(fileno=os.dup(engine)) as sock:
        return int.from_bytes(sock.getsockopt(socket.SOL_SOCKET, SO_NETNS_COOKIE, 8), sys.byteorder)


def attachments(engine: int) -> list[Attachment]:
    """The addresses in a socket's namespace, on networks that are not known yet. Raises OSError."""
    with other_namespace.of_socket(engine):
        found = addresses.assigned(tentative=True)
    return [Attachment(each.address, each.prefix) for each in found if each.interface != "lo" and not each.link_local]


def gateway(engine: int) -> str:
    """The IPv4 gateway in a socket's namespace, or "". Raises OSError."""
    with other_namespace.of_socket(engine):
        return routes.gateway()


def ipv6_sysctls(engine: int) -> dict[str, str]:
    """The setting that switches IPv6 off, if it is off in a socket's namespace.

    Docker before 26 does that on IPv4 networks, so `localhost` means 127.0.0.1 even to a client that tries one address.
    """
    with other_namespace.of_socket(engine), suppress(FileNotFoundError):
        if Path("/proc/sys/net/ipv6/conf/lo/disable_ipv6").read_text().strip() == "1":
            return {"net.ipv6.conf.all.disable_ipv6": "1"}
    return {}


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

    `engine`: a socket in the engine's namespace, whose settings it gets: a pod's sysctls are only there.
    `sysctls`: the container's own.
    """
    with other_namespace.of_socket(engine):
        inherited = _read_sysctls()
    with other_namespace.of_process(pid):
        for path, text in inherited.items() - _read_sysctls().items():
            with suppress(OSError):  # the same for all namespaces, or only meaningful with another setting
                Path(path).write_bytes(text)
        for name, value in sysctls.items():
            if name.startswith("net."):
                with suppress(FileNotFoundError):  # of a device of the engine's
                    Path("/proc/sys", name.replace(".", "/")).write_text(value)
        around = namespace_setup.furnish(plan)
        Path(ports.FIRST_UNPRIVILEGED).write_bytes(inherited[ports.FIRST_UNPRIVILEGED])
        return confine.handover(listener, around, [sock_diag.open_socket().detach() for _ in range(3)])


def _read_sysctls() -> dict[str, bytes]:
    """This namespace's, by path, without those of devices."""
    found = {}
    for folder in filter(os.path.isdir, _SYSCTL_FOLDERS):
        for name in os.listdir(folder):
            with suppress(OSError):  # a folder, or write-only
                fd = os.open(path := f"{folder}/{name}", os.O_RDONLY)
                try:
                    found[path] = os.read(fd, 4096)
                finally:
                    os.close(fd)
    return found
