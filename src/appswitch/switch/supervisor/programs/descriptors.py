"""Validates the descriptors that `appswitch run` sends when it attaches a program. The sender may be any user."""

import fcntl
import os
import socket
import stat

from appswitch.control.errors import SwitchError
from appswitch.control.requests import AttachDescriptors
from appswitch.linux.isolation import namespace, untrusted
from appswitch.linux.network import device
from appswitch.linux.process import closing

_LISTENER_LINK = "anon_inode:seccomp notify"
_INOTIFY_LINK = "anon_inode:inotify"
#: The allowed counts for each kind of descriptor, in the order in which they are sent. `listener` is the seccomp
#: listener, `device` the program's network device, and `trace` leads to the writer of its trace. `acceptors` (TCP
#: listeners), `diags` (sock_diag), `dns` and `route` (rtnetlink) are sockets in its network namespace. `runner` leads
#: to the process that runs its health checks. `cgroup` and `fallback` come with `--generator kernel`, and `engine` is a
#: socket in a container engine's network namespace. `restricted` becomes a sandbox's socket to the switch, and
#: `sandbox` has a memory file with its layout and an inotify instance. `report` leads to the printer of its denials,
#: and `hosts` to the writer of its /etc/hosts.
_COUNTS: dict[str, tuple[int, ...]] = {
    "listener": (1,),
    "device": (1,),
    "acceptors": (1, 2, 3),
    "diags": (3,),
    "dns": tuple(range(9)),
    "route": (0, 1),
    "cgroup": (0, 1),
    "fallback": (0, 1),
    "trace": (0, 1),
    "report": (0, 1),
    "engine": (0, 1),
    "runner": (0, 1),
    "restricted": (0, 1),
    "sandbox": (0, 2),
    "hosts": (0, 1),
}
_TUN = os.makedev(10, 200)  # /dev/net/tun (Documentation/admin-guide/devices.txt)
_INET = (socket.AF_INET, socket.AF_INET6)
_NETLINK_ROUTE, _NETLINK_SOCK_DIAG = 0, 4
_SOCK_TYPE_MASK = 0xF  # without flags such as SOCK_NONBLOCK
#: The allowed families, type and protocol for each kind of socket.
_SOCKETS = {
    "acceptors": (_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP),
    "fallback": ((socket.AF_INET,), socket.SOCK_STREAM, socket.IPPROTO_TCP),
    "diags": ((socket.AF_NETLINK,), socket.SOCK_RAW, _NETLINK_SOCK_DIAG),
    "engine": ((socket.AF_NETLINK,), socket.SOCK_RAW, _NETLINK_SOCK_DIAG),
    "trace": ((socket.AF_UNIX,), socket.SOCK_SEQPACKET, 0),
    "report": ((socket.AF_UNIX,), socket.SOCK_SEQPACKET, 0),
    "hosts": ((socket.AF_UNIX,), socket.SOCK_SEQPACKET, 0),
    "runner": ((socket.AF_UNIX,), socket.SOCK_SEQPACKET, 0),
    "restricted": ((socket.AF_UNIX,), socket.SOCK_STREAM, 0),
    "dns": (_INET, socket.SOCK_DGRAM, socket.IPPROTO_UDP),
    "route": ((socket.AF_NETLINK,), socket.SOCK_RAW, _NETLINK_ROUTE),
}
#: The kinds that are in the program's network namespace, and those that are one end of a socket pair.
_IN_NAMESPACE = ("acceptors", "diags", "dns", "route", "restricted")
_PAIRS = ("trace", "report", "hosts", "runner")


def group_by_kind(request: AttachDescriptors, fds: list[int], *, has_listener: bool = True) -> dict[str, list[int]]:
    """Return the descriptors by kind. Raises SwitchError unless their counts and types match the request."""
    malformed = SwitchError("the program's descriptors are malformed: use the same version of both")
    groups: dict[str, list[int]] = {}
    rest = list(fds)
    for kind, allowed in (_COUNTS if has_listener else _COUNTS | {"listener": (0,)}).items():
        count = request.fds.get(kind, 0)
        if count not in allowed or count > len(rest):
            raise malformed
        groups[kind], rest = rest[:count], rest[count:]
    if rest:
        raise malformed
    kind = device_kind(request)
    try:
        is_valid = (
            all(os.readlink(f"/proc/self/fd/{fd}") == _LISTENER_LINK for fd in groups["listener"])
            and all(_is_socket(fd, *allowed) for name, allowed in _SOCKETS.items() for fd in groups[name])
            and _is_device(groups["device"][0], kind)
            and (not groups["sandbox"] or _are_sandbox_files(*groups["sandbox"]))
        )
    except OSError:  # such as a file in place of a socket
        is_valid = False
    if not is_valid:
        raise malformed
    return groups


def check_owner(groups: dict[str, list[int]], uid: int) -> None:
    """Raise SwitchError if these sockets would lend the switch's privileges to the ordinary user `uid`.

    The switch enters and configures their network namespace, and inspects all processes in it, so that must be one of
    the user's making. What it sends to a Unix socket bears its credentials, so that must not lead to a server.
    """
    if uid == os.geteuid():
        return
    try:
        is_own = (
            untrusted.controls_network(uid, groups["diags"][0])
            and len({namespace.cookie(fd) for kind in _IN_NAMESPACE for fd in groups[kind]}) == 1
            and not groups["engine"]
            and all(_is_pair(fd) for kind in _PAIRS for fd in groups[kind])
        )
    except OSError:  # the namespace is above the switch's, or a socket is not connected
        is_own = False
    if not is_own:
        raise SwitchError(f"the program's sockets are not in a namespace of user {uid}: start it with `appswitch run`")


def _is_pair(fd: int) -> bool:
    with socket.socket(fileno=os.dup(fd)) as sock:
        return not sock.getpeername()


def _is_device(fd: int, kind: str) -> bool:
    """Check the device's type, because the relay reads and writes it with the switch's privileges."""
    if kind in (device.PACKET, device.PACKET_VNET):
        return _is_socket(fd, (socket.AF_PACKET,), socket.SOCK_RAW, None)
    mode, number, _ = closing.cached_status(fd)
    return stat.S_ISCHR(mode) and number == _TUN


def _are_sandbox_files(layout: int, inotify: int) -> bool:
    """Check that reading them cannot block the switch on a disk or a FUSE server. Raises OSError."""
    fcntl.fcntl(layout, fcntl.F_GET_SEALS)  # only a file in memory has seals
    return os.readlink(f"/proc/self/fd/{inotify}") == _INOTIFY_LINK


def _is_socket(fd: int, families: tuple[int, ...], kind: int, protocol: int | None) -> bool:
    """Raises OSError if it is no socket at all. fstat(2) is avoided, because it could wait for a file server."""
    sock = socket.socket(fileno=fd)
    try:
        return sock.family in families and sock.type & _SOCK_TYPE_MASK == kind and protocol in (None, sock.proto)
    finally:
        sock.detach()


def device_kind(request: AttachDescriptors) -> str:
    """Return the kind of the program's device. Raises SwitchError if the relay does not support it."""
    kind = str(request.device.get("kind"))
    if kind not in device.LINK_HEADER_SIZE:
        raise SwitchError("the program's device is of an unknown kind: use the same version of both")
    return kind


def close_all(fds: list[int]) -> None:
    for fd in fds:
        os.close(fd)
