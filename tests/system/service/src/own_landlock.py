"""Lets an actor confine itself with Landlock, and report what it can still do."""

import ctypes
import errno
import os
import struct
import tempfile
from socket import AF_INET, AF_INET6, SOCK_DGRAM, SOCK_STREAM, socket

_libc = ctypes.CDLL(None, use_errno=True)
PORTS = (81, 82, 83)
BIND_TCP, CONNECT_TCP, BIND_UDP, CONNECT_UDP = 1, 2, 4, 8
NO_NEW_PRIVS = 16
ALL_FILE_RIGHTS = (1 << 15) - 1


def restrict(*, ports=None, files=False, rights=CONNECT_TCP, flags=0):
    """Allow `rights` at these ports only. With `files`, also handle every right to files, and grant them all."""
    handled = struct.pack("QQ", ALL_FILE_RIGHTS if files else 0, 0 if ports is None else rights)
    ruleset = _libc.syscall(444, handled, len(handled), 0, 0)
    for port in ports or ():
        assert _libc.syscall(445, ruleset, 2, struct.pack("QQ", rights, port), 0) == 0
    if files:
        assert _libc.syscall(445, ruleset, 1, struct.pack("=Qi", ALL_FILE_RIGHTS, os.open("/", os.O_PATH)), 0) == 0
    if not flags & NO_NEW_PRIVS:
        assert _libc.prctl(38, 1, 0, 0, 0) == 0
    assert _libc.syscall(446, ruleset, flags, 0) == 0
    os.close(ruleset)


def is_denied(host, port):
    with socket(AF_INET6 if ":" in host else AF_INET) as sock:
        return sock.connect_ex((host, port)) == errno.EACCES


def open_ports(host="127.0.0.1"):
    return [port for port in PORTS if not is_denied(host, port)]


def denied_calls(host="127.0.0.1"):
    """Return those calls that fail with EACCES, as in "tcp bind 91"."""
    denied = []
    for protocol, kind in (("tcp", SOCK_STREAM), ("udp", SOCK_DGRAM)):
        for call, port in (("bind", 0), ("bind", 91), ("bind", 92), ("connect", 91), ("connect", 92)):
            with socket(AF_INET6 if ":" in host else AF_INET, kind) as sock:
                try:
                    getattr(sock, call)((host, port))
                except OSError as error:
                    if error.errno == errno.EACCES:
                        denied.append(f"{protocol} {call} {port}")
    return denied


def enter_own_network():
    assert _libc.unshare(0x10000000 | 0x40000000) == 0  # CLONE_NEWUSER and CLONE_NEWNET


def move_file():
    """Move a file to another folder, and return the name of the error, or None."""
    with tempfile.TemporaryDirectory(dir=".") as folder:
        os.mkdir(f"{folder}/inner")
        os.close(os.open(f"{folder}/file", os.O_CREAT))
        try:
            os.rename(f"{folder}/file", f"{folder}/inner/file")
        except OSError as error:
            return errno.errorcode[error.errno]
    return None


def count_free_layers():
    ruleset = _libc.syscall(444, struct.pack("Q", 1), 8, 0)
    _libc.prctl(38, 1, 0, 0, 0)
    return sum(_libc.syscall(446, ruleset, 0, 0) == 0 for _ in range(20))
