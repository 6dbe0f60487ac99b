"""Runs the suite in a network namespace without a way out, so that no test can send to a real network.

The first pytest process enters the namespace, and all that it starts inherit it. Only root can do this: an ordinary
user would need a user namespace, in which files and processes of other users appear to be nobody's.
"""

import contextlib
import ctypes
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

#: Holds a path to the machine's own namespace while the suite is outside it.
_HOST = "APPSWITCH_TEST_HOST_NETWORK"
CURRENT_NAMESPACE = "/proc/thread-self/ns/net"
CLONE_NEWNET = 0x40000000

# Tests expect an address besides loopback and a default route. Both ends of the veth pair stay in the namespace, and
# nobody has the gateway's address. Some kernels lack the dummy device.
_IPV4 = (
    "link set lo up",
    "link add eth0 type veth peer name nowhere",
    "link set nowhere arp off up",
    "link set eth0 up",
    "address add 192.0.2.2/24 dev eth0",
    "route add default via 192.0.2.1",
)
_IPV6 = (
    "address add fd00::2/64 dev eth0 nodad",
    "route add default via fd00::1",
)


class UnavailableError(Exception):
    """The machine does not allow the namespace. The message says why."""


def enter() -> None:
    """Move this thread into a new namespace, unless it has inherited one. Raises UnavailableError."""
    if _HOST in os.environ:
        return
    if os.geteuid() != 0:
        raise UnavailableError("that needs root")
    ip = shutil.which("ip") or shutil.which("ip", path="/usr/sbin:/sbin")
    if ip is None:
        raise UnavailableError("that needs iproute2")
    host = os.open(CURRENT_NAMESPACE, os.O_RDONLY)  # it stays open for `host_network`
    try:
        system_call("unshare", CLONE_NEWNET)
    except OSError as error:
        raise UnavailableError(str(error)) from error
    try:
        _configure(ip)
    except (OSError, UnavailableError) as error:
        system_call("setns", host, CLONE_NEWNET)
        raise UnavailableError(str(error)) from error
    os.environ[_HOST] = f"/proc/{os.getpid()}/fd/{host}"


@contextlib.contextmanager
def host_network() -> Iterator[None]:
    """Give this thread, and the processes that it starts meanwhile, the machine's network, as installers need it."""
    with open(CURRENT_NAMESPACE, "rb") as current, open(os.environ.get(_HOST, CURRENT_NAMESPACE), "rb") as host:
        if os.path.sameopenfile(current.fileno(), host.fileno()):
            yield
            return
        system_call("setns", host.fileno(), CLONE_NEWNET)
        try:
            yield
        finally:
            system_call("setns", current.fileno(), CLONE_NEWNET)


def _configure(ip: str) -> None:
    ipv6 = Path("/proc/sys/net/ipv6/conf/default")
    has_ipv6 = ipv6.exists() and (ipv6 / "disable_ipv6").read_text().strip() == "0"
    commands = list(_IPV4)
    if has_ipv6:
        with contextlib.suppress(OSError):  # in a container, /proc/sys is read-only
            (ipv6 / "accept_dad").write_text("0")  # addresses are usable at once
        commands += _IPV6
    # A lookup at the machine's resolvers fails at once, instead of waiting for the gateway.
    commands += [f"route replace unreachable {address}" for address in _resolvers() if has_ipv6 or ":" not in address]
    for command in commands:
        done = subprocess.run([ip, *command.split()], capture_output=True, text=True)
        if done.returncode != 0:
            raise UnavailableError(f"ip {command}: {done.stderr.strip()}")


def _resolvers() -> list[str]:
    """Return the addresses of the machine's resolvers, without their zones."""
    try:
        text = Path("/etc/resolv.conf").read_text(errors="replace")
    except FileNotFoundError:
        return []
    return re.findall(r"(?m)^nameserver\s+([0-9A-Fa-f:.]+)", text)


def system_call(name: str, *arguments: int) -> None:
    """Call a function of the C library that returns 0 on success. Raises OSError."""
    if ctypes.CDLL(None, use_errno=True)[name](*arguments) != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{name}: {os.strerror(number)}")
