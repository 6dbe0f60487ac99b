"""Formats trapped calls as strace(1) does. This module does no I/O: the caller passes the bytes read and written."""

import errno
import json
import os
import socket
from collections.abc import Callable

from appswitch.linux.arch import NUMBERS
from appswitch.linux.process import epoll
from appswitch.linux.sockets import sockaddr
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.address import show
from appswitch.trap.calls import ioctl
from appswitch.trap.program import as_int

NameLookup = Callable[[bytes], str | None]  # returns the name of a virtual IP

NAMES = {number: name for name, number in NUMBERS.items()}

_RETURNS_ADDRESS = ("accept", "accept4", "getsockname", "getpeername")
_LEVELS = {
    socket.SOL_SOCKET: ("SOL_SOCKET", "SO_"),
    socket.IPPROTO_TCP: ("IPPROTO_TCP", "TCP_"),
    socket.IPPROTO_IP: ("IPPROTO_IP", "IP_"),
    socket.IPPROTO_IPV6: ("IPPROTO_IPV6", "IPV6_"),
}
_NOT_OPTIONS = ("SO_J1939_", "SO_VM_", "IP_DEFAULT_", "IP_MAX_", "IPV6_RTHDR_TYPE_")
# Sorted in reverse, because of two names for one number, the alphabetically first is the usual one.
_OPTIONS = {
    (level, value): name
    for level, (_, prefix) in _LEVELS.items()
    for name, value in sorted(vars(socket).items(), reverse=True)
    if name.startswith(prefix) and isinstance(value, int) and not name.startswith(_NOT_OPTIONS)
}
_OPTIONS |= {(socket.SOL_SOCKET, value): name for value, name in ((3, "SO_TYPE"), (4, "SO_ERROR"), (57, "SO_COOKIE"))}
_REQUESTS = {value: name for name, value in vars(ioctl).items() if name.startswith("SIOC")}
_ACCEPT_FLAGS = {int(socket.SOCK_NONBLOCK): "SOCK_NONBLOCK", int(socket.SOCK_CLOEXEC): "SOCK_CLOEXEC"}
_MAX_HEX_BYTES = 16


def call_text(call: Call, given: bytes, written: bytes, name_of: NameLookup) -> str:
    """Format a call with its arguments. `given` is the data that it points to, and `written` what it got back."""
    name = NAMES.get(call.nr, f"syscall {call.nr}")
    parts = [str(as_int(call.a0))]
    if name in ("connect", "bind"):
        parts.append(_address(given, name_of))
    elif name in _RETURNS_ADDRESS:
        if call.a1:
            parts.append(_address(written, name_of) if written else "...")
        if name == "accept4" and call.a3:
            parts.append(_flags(as_int(call.a3)))
    elif name == "listen":
        parts.append(str(as_int(call.a1)))
    elif name in ("setsockopt", "getsockopt"):
        level, option = as_int(call.a1), as_int(call.a2)
        parts.append(_LEVELS[level][0] if level in _LEVELS else str(level))
        parts.append(_OPTIONS.get((level, option), str(option)))
        parts.append(_value(given if name == "setsockopt" else written))
    elif name == "ioctl":
        request = call.a1 & 0xFFFFFFFF
        parts.append(_REQUESTS.get(request, f"{request:#x}"))
    elif name == "epoll_create1":
        parts = ["EPOLL_CLOEXEC" if as_int(call.a0) == os.O_CLOEXEC else parts[0]]
    elif name == "epoll_ctl":
        parts += ["EPOLL_CTL_ADD" if as_int(call.a1) == epoll.CTL_ADD else "EPOLL_CTL_MOD", str(as_int(call.a2))]
    return f"{name}({', '.join(parts)})"


def error_text(code: int) -> str:
    return f"-1 {errno.errorcode.get(code, code)} ({os.strerror(code)})"


def address_of(raw: bytes) -> tuple[bytes, int] | None:
    """Decode an IPv4 or IPv6 sockaddr into (address, port). Returns None for another family, or if it is truncated."""
    family = int.from_bytes(raw[:2], "little")
    min_size = sockaddr.IN_SIZE if family == socket.AF_INET else sockaddr.IN6_MINIMUM
    if family not in (socket.AF_INET, socket.AF_INET6) or len(raw) < min_size:
        return None
    return sockaddr.decode(raw.ljust(sockaddr.IN6_SIZE, b"\0"))


def _address(raw: bytes, name_of: NameLookup) -> str:
    if (decoded := address_of(raw)) is not None:
        name = name_of(decoded[0])
        return show(*decoded) + (f' "{name}"' if name else "")
    family = int.from_bytes(raw[:2], "little")
    if len(raw) >= 2 and family == socket.AF_UNSPEC:
        return "AF_UNSPEC"
    if family == socket.AF_UNIX:
        path = raw[2:].split(b"\0", 1)[0] if raw[2:3] != b"\0" else b"@" + raw[3:].rstrip(b"\0")
        return json.dumps(path.decode(errors="backslashreplace"))
    return _hex(raw)


def _flags(value: int) -> str:
    parts = [flag for bit, flag in _ACCEPT_FLAGS.items() if value & bit]
    if rest := value & ~sum(_ACCEPT_FLAGS):
        parts.append(f"{rest:#x}")
    return "|".join(parts)


def _value(raw: bytes) -> str:
    return str(int.from_bytes(raw, "little", signed=True)) if len(raw) == 4 else _hex(raw)


def _hex(raw: bytes) -> str:
    return raw[:_MAX_HEX_BYTES].hex() + ("..." if len(raw) > _MAX_HEX_BYTES else "") if raw else "..."
