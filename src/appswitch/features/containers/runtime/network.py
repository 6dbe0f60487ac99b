"""Inspects and sets up the two network namespaces of a container.

Its engine (Docker, Podman, containerd) creates one, the *engine namespace*, where traffic from outside arrives. The
container's program runs in a second one. The switch refers to the engine namespace by `engine_fd`, a socket that was
opened in it.
"""

import fcntl
import os
import socket
import struct
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from appswitch.launch import confine, namespace_setup
from appswitch.linux.isolation import namespace, other_namespace
from appswitch.linux.network import addresses, ethernet, netlink, routes
from appswitch.linux.network import netlink_frames as frames
from appswitch.linux.network.netlink import RTM_GETLINK, RTM_NEWLINK
from appswitch.linux.process.capabilities import SIOCGSKNS
from appswitch.linux.sockets import ports, sock_diag
from appswitch.linux.sockets.sockopt import SO_NETNS_COOKIE
from appswitch.model.containers.container import Attachment

_SYSCTL_FOLDERS = ("/proc/sys/net/core", "/proc/sys/net/ipv4", "/proc/sys/net/ipv6", "/proc/sys/net/unix")
#: The loopback alias that marks a namespace as firewalled. Unlike a file, it lasts exactly as long as the namespace.
_MARKER_ALIAS = b"appswitch: native"
_IFLA_IFALIAS = 20
_LOOPBACK_IFINFOMSG = struct.pack("=BxHiII", 0, 0, 1, 0, 0)


def socket_in_namespace(pid: int) -> int:
    """Open a sock_diag socket in the process's network namespace. The socket keeps the namespace alive."""
    with other_namespace.of_process(pid):
        return sock_diag.open_socket().detach()


def namespace_path(engine_fd: int) -> str:
    """Return a path to the socket's network namespace. It is valid while this process lives."""
    return f"/proc/{os.getpid()}/fd/{fcntl.ioctl(engine_fd, SIOCGSKNS)}"


def engine_namespace_of(engine_fd: int) -> int:
    """Return the cookie of the socket's network namespace, which identifies the engine namespace."""
    with socket.socket(fileno=os.dup(engine_fd)) as sock:
        return int.from_bytes(sock.getsockopt(socket.SOL_SOCKET, SO_NETNS_COOKIE, 8), sys.byteorder)


def attachments(engine_fd: int) -> list[Attachment]:
    """Return the addresses in the socket's namespace, without information on their networks. Raises OSError."""
    with other_namespace.of_socket(engine_fd):
        assigned = addresses.assigned(tentative=True)
    usable = (each for each in assigned if each.interface != "lo" and not each.link_local)
    return [Attachment(each.address, each.prefix) for each in usable]


def interfaces(engine_fd: int) -> list[ethernet.Interface]:
    """Return the devices in the socket's namespace that have addresses. Raises OSError."""
    with other_namespace.of_socket(engine_fd):
        return [each for each in ethernet.interfaces() if each.addresses]


def gateway(engine_fd: int) -> str:
    """Return the IPv4 gateway in the socket's namespace, or "". Raises OSError."""
    with other_namespace.of_socket(engine_fd):
        return routes.gateway()


def ipv6_sysctls(engine_fd: int) -> dict[str, str]:
    """Return the sysctl that disables IPv6 if it is disabled in the socket's namespace, or else {}.

    Docker before 26 disables it on IPv4 networks, so `localhost` is 127.0.0.1 even for a client that tries one address.
    """
    with other_namespace.of_socket(engine_fd):
        if namespace.sysctl("net.ipv6.conf.lo.disable_ipv6") == "1":
            return {"net.ipv6.conf.all.disable_ipv6": "1"}
    return {}


def hostname_of(pid: int) -> str:
    with other_namespace.of_process(pid, "uts"):
        return socket.gethostname()


def set_up(
    pid: int, listener: int, engine_fd: int, plan: namespace_setup.NamespacePlan, sysctls: Mapping[str, str]
) -> confine.Handover:
    """Set up the process's new network namespace like that of any other program. Raises OSError.

    It inherits the sysctls of the engine's namespace, because those of a pod are set only there. The container's own
    `sysctls` are applied on top.
    """
    with other_namespace.of_socket(engine_fd):
        inherited = _read_sysctls()
    with other_namespace.of_process(pid):
        for path, text in inherited.items() - _read_sysctls().items():
            with suppress(OSError):  # the setting is global, or depends on another setting
                Path(path).write_bytes(text)
        write_sysctls(sysctls)
        program_namespace = namespace_setup.populate(plan)
        Path(ports.FIRST_UNPRIVILEGED).write_bytes(inherited[ports.FIRST_UNPRIVILEGED])
        return confine.handover(listener, program_namespace, confine.diag_sockets())


def write_sysctls(sysctls: Mapping[str, str]) -> None:
    """Apply the network's share of a container's sysctls to the current namespace. Raises OSError."""
    for name, value in sysctls.items():
        if name.startswith("net."):
            with suppress(FileNotFoundError):  # the setting is for one of the engine's devices
                Path("/proc/sys", name.replace(".", "/")).write_text(value)


def _read_sysctls() -> dict[str, bytes]:
    """Return the network sysctls of the current namespace by path, except those of individual devices."""
    values = {}
    for folder in filter(os.path.isdir, _SYSCTL_FOLDERS):
        for name in os.listdir(folder):
            with suppress(OSError):  # a folder, or write-only
                fd = os.open(path := f"{folder}/{name}", os.O_RDONLY)
                try:
                    values[path] = os.read(fd, 4096)
                finally:
                    os.close(fd)
    return values


def mark_firewalled(pid: int) -> None:
    """Mark this process's namespace as one in which a container may set rules at any time. Raises OSError."""
    with other_namespace.of_process(pid), netlink.RouteSocket() as route:
        route.ask((RTM_NEWLINK, frames.ACK, _LOOPBACK_IFINFOMSG + frames.attribute(_IFLA_IFALIAS, _MARKER_ALIAS)))


def is_marked_firewalled(path: str) -> bool:
    """Return whether `mark_firewalled` was called for the namespace at `path`. Raises OSError."""
    with other_namespace.of_file(path):
        [link] = netlink.query(RTM_GETLINK, frames.REQUEST, _LOOPBACK_IFINFOMSG)
    return frames.attributes(link, len(_LOOPBACK_IFINFOMSG)).get(_IFLA_IFALIAS, b"").rstrip(b"\0") == _MARKER_ALIAS
