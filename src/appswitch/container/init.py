"""The switch's side of the exchange with `appswitch-init` (native/container/init.c)."""

from __future__ import annotations

import fcntl
import functools
import os
import select
import socket
import struct
from pathlib import Path

from appswitch.container import profile
from appswitch.launch import filter
from appswitch.linux import features, landlock, pidfd
from appswitch.model.identity import Refusal

NAME = "appswitch-init"
_ORDER, _CREDENTIALS = struct.Struct("=6QII"), struct.Struct("=iII")
_MFD_EXEC = 0x10
#: Milliseconds for runc to start it: less than the runtime waits for us.
_PATIENCE = 60_000


def descriptors(program: Path) -> list[int]:
    """What its process gets: its end of a socket, our end, and the program.

    The process holds our end from `create` to `start`, so that the switch need keep nothing.
    """
    theirs, ours = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    ours.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
    return [theirs.detach(), ours.detach(), _sealed_copy(program)]


def _sealed_copy(program: Path) -> int:
    """A container could write to the host's own file through /proc/PID/exe (CVE-2019-5736)."""
    try:
        fd = os.memfd_create(NAME, os.MFD_ALLOW_SEALING | _MFD_EXEC)
    except OSError:  # before Linux 6.3 all are executable
        fd = os.memfd_create(NAME, os.MFD_ALLOW_SEALING)
    os.write(fd, program.read_bytes())
    fcntl.fcntl(fd, fcntl.F_ADD_SEALS, fcntl.F_SEAL_WRITE | fcntl.F_SEAL_SHRINK | fcntl.F_SEAL_GROW | fcntl.F_SEAL_SEAL)
    return fd


@functools.cache
def seccomp_filter() -> bytes:
    return profile.closing() + filter.build()


def copy_from(pid: int, number: int) -> int:
    """Our own descriptor for one of that process."""
    handle = os.pidfd_open(pid)
    try:
        return pidfd.copy_descriptor(handle, number)
    finally:
        os.close(handle)


def confine(sock: socket.socket, capabilities: list[int], runtime: socket.socket) -> tuple[int, int]:
    """Have it confine itself; (its process id, its filter's listener). Refusal, also when `runtime` ends first."""
    code = seccomp_filter()
    guarded = not features.left_out(features.LANDLOCK) and landlock.abi() >= landlock.NETWORK
    poll = select.poll()
    poll.register(sock, select.POLLIN)
    poll.register(runtime, 0)
    try:
        sock.send(_ORDER.pack(*capabilities, profile.MARK, guarded, len(code) // 8) + code, socket.MSG_NOSIGNAL)
        poll.poll(_PATIENCE)
        said, ancillary, _, _ = sock.recvmsg(256, socket.CMSG_SPACE(_CREDENTIALS.size), socket.MSG_DONTWAIT)
    except (BlockingIOError, ConnectionError):
        said = b""
    if not said.isdigit():
        problem = said.decode(errors="replace").strip() or f"{NAME} has exited, or does not answer"
        raise Refusal(f"{problem}: see the container's limits and security options, or run it with runc")
    pid, _, _ = _CREDENTIALS.unpack(ancillary[0][2])
    return pid, copy_from(pid, int(said))


def release(sock: socket.socket) -> None:
    """Let it become the program. If the socket is closed without this, it exits."""
    sock.send(b"G", socket.MSG_NOSIGNAL)
