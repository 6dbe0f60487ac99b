"""The switch's side of the protocol with `appswitch-init` (native/container/init.c).

That helper is the container's first program. On our request it enters a network namespace and installs the seccomp
filter. When the switch has registered the container, it executes the real program.
"""

import errno
import fcntl
import functools
import os
import select
import socket
import struct
from pathlib import Path

from appswitch.features.containers.runtime import profile
from appswitch.launch import epoll_filter, filter, landlock_filter
from appswitch.linux import features, libc
from appswitch.linux.isolation import landlock
from appswitch.linux.process import pidfd
from appswitch.linux.syscalls import seccomp
from appswitch.model.identity import Refusal

NAME = "appswitch-init"
_CONFINE_REQUEST, _CREDENTIALS = struct.Struct("=6QII"), struct.Struct("=iII")
_MFD_EXEC = 0x10
#: The start of the helper's reply if the container's command cannot be executed.
_BAD_COMMAND = b"exec: "
#: Milliseconds to wait for runc to start the helper. This is less than the runtime wrapper waits for the switch.
_START_TIMEOUT_MS = 60_000


def descriptors(program: Path) -> list[int]:
    """Return the descriptors that the helper inherits: its end of a socket pair, our end, and its own executable.

    The helper's process holds our end from `create` to `start`, so that the switch needs no state in between.
    """
    theirs, ours = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    ours.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
    return [theirs.detach(), ours.detach(), _sealed_copy(program)]


def _sealed_copy(program: Path) -> int:
    """Copy the executable to a sealed memfd. A container could overwrite the file via /proc/PID/exe (CVE-2019-5736)."""
    try:
        fd = os.memfd_create(NAME, os.MFD_ALLOW_SEALING | _MFD_EXEC)
    except OSError:  # before Linux 6.3, every memfd is executable
        fd = os.memfd_create(NAME, os.MFD_ALLOW_SEALING)
    os.write(fd, program.read_bytes())
    fcntl.fcntl(fd, fcntl.F_ADD_SEALS, fcntl.F_SEAL_WRITE | fcntl.F_SEAL_SHRINK | fcntl.F_SEAL_GROW | fcntl.F_SEAL_SEAL)
    return fd


@functools.cache
def seccomp_filter(*, io_uring: bool = False) -> bytes:
    main = filter.build(raw_icmp=True, own_header_error=errno.EPERM, debuggers=True, io_uring=io_uring)
    return profile.deny_marked_calls() + landlock_filter.build() + main


def copy_from(pid: int, number: int) -> int:
    """Return a duplicate of the descriptor with this number in another process."""
    with libc.closing_fd(os.pidfd_open(pid)) as handle:
        return pidfd.copy_descriptor(handle, number)


def confine(
    sock: socket.socket,
    capabilities: list[int],
    runtime: socket.socket,
    *,
    shared: int | None,
    guarded: bool,
    traps_epoll: bool,
    io_uring: bool,
    wait_flags: int,
) -> tuple[int, int]:
    """Tell the helper to confine itself, and return its pid and the listener of its seccomp filter.

    It joins the network namespace with the descriptor `shared`, if any. It creates one if that fails.
    Unless it is `guarded` by the switch's cgroup hook, it applies Landlock's rule.
    Raises Refusal if it fails or times out, or if the connection to the runtime wrapper closes first.
    """
    bpf_filter = (epoll_filter.build() if traps_epoll else b"") + seccomp_filter(io_uring=io_uring)
    use_landlock = not (guarded or features.left_out(features.LANDLOCK)) and landlock.abi() >= landlock.NETWORK_ABI
    poll = select.poll()
    poll.register(sock, select.POLLIN)
    poll.register(runtime, 0)  # reports only a hang-up
    request = _CONFINE_REQUEST.pack(*capabilities, profile.MARK, use_landlock, len(bpf_filter) // 8)
    try:
        rights = [] if shared is None else [(socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack("i", shared))]
        sock.sendmsg([request + seccomp.with_wait_flags(bpf_filter, wait_flags)], rights, socket.MSG_NOSIGNAL)
        poll.poll(_START_TIMEOUT_MS)
        reply, ancillary, _, _ = sock.recvmsg(256, socket.CMSG_SPACE(_CREDENTIALS.size), socket.MSG_DONTWAIT)
    except BlockingIOError, ConnectionError:
        reply = b""
    if reply.startswith(_BAD_COMMAND):
        raise Refusal(f"{reply.decode(errors='replace')}: check the command and the image")
    if not reply.isdigit():  # the reply is the listener's descriptor number, or an error message
        problem = reply.decode(errors="replace").strip() or f"{NAME} has exited, or does not answer"
        raise Refusal(f"{problem}: see the container's limits and security options, or run it with runc")
    _level, _type, credentials = ancillary[0]
    pid, _uid, _gid = _CREDENTIALS.unpack(credentials)
    return pid, copy_from(pid, int(reply))


def release(sock: socket.socket) -> None:
    """Tell the helper to execute the container's program. It exits if the socket is closed without this message."""
    sock.send(b"G", socket.MSG_NOSIGNAL)
