"""Makes a container's connections appear in /proc/net/tcp for as long as an exec runs, so that `netstat` lists them.

Their real sockets are Unix sockets, or belong to other network namespaces. So a process keeps a *mirror* of each in the
container's namespace: a TCP socket in repair mode, which is established without a packet and carries no data.
"""

import os
import select
import socket
import time
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path

from appswitch.linux import libc
from appswitch.linux.isolation import other_namespace
from appswitch.linux.process import pidfd, processes, procfs, program_processes
from appswitch.linux.sockets import sockaddr
from appswitch.linux.sockets.sockopt import SO_COOKIE
from appswitch.linux.sockets.view import view
from appswitch.table.connections.ends import SocketRecord, read_ends_among

#: The number of sockets that are examined. It limits how much a busy container's execs are delayed.
MAX_SOCKETS = 1024
#: The minimum seconds between two updates, and the fraction of the time that they may take.
_INTERVAL, _MAX_CPU_SHARE = 0.2, 0.01
#: Seconds that an exec waits for the first update.
_FIRST_UPDATE_TIMEOUT = 10.0
_TCP_REPAIR = 19


def start(pid: int, state_dir: str) -> None:
    """Mirror the connections in this process's namespace until it exits. Returns once they are listed.

    `state_dir` has the workers' files of ends. Raises OSError.
    """
    ready, notify = os.pipe()
    with libc.closing_fd(ready):
        with libc.closing_fd(notify):
            processes.fork("appswitch-list", partial(_run, pid, Path(state_dir), notify), [notify], lambda: None)
        _wait(ready, _FIRST_UPDATE_TIMEOUT)


def _run(pid: int, state_dir: Path, notify: int) -> None:
    mirrors: dict[int, socket.socket] = {}
    with suppress(OSError), other_namespace.of_process(pid):  # an error means that the exec or the switch has ended
        exited, namespace = os.pidfd_open(pid), procfs.network_namespace(pid)
        _update(mirrors, namespace, state_dir)
        os.close(notify)
        pause = _INTERVAL
        while not _wait(exited, pause):
            cpu_before = time.process_time()
            _update(mirrors, namespace, state_dir)
            pause = max(_INTERVAL, (time.process_time() - cpu_before) / _MAX_CPU_SHARE)


def _wait(fd: int, seconds: float) -> bool:
    poll = select.poll()
    poll.register(fd, select.POLLIN)
    return bool(poll.poll(seconds * 1000))


def _update(mirrors: dict[int, socket.socket], namespace: int, state_dir: Path) -> None:
    """Make `mirrors`, which are keyed by the cookie of the real socket, match the open connections."""
    files = [path for path in state_dir.iterdir() if path.name.startswith("ends-")]
    owners = _open_sockets(namespace)
    for cookie in mirrors.keys() - owners.keys():
        mirrors.pop(cookie).close()
    missing = owners.keys() - mirrors.keys()
    for path in files if missing else ():
        for end in read_ends_among(str(path), missing):
            # It fails if the namespace already lists the connection: the real socket, or another exec's mirror.
            with suppress(OSError):
                mirrors[end.cookie] = _mirror(end, owners[end.cookie])


def _open_sockets(namespace: int) -> dict[int, int]:
    """Return the sockets of the namespace's processes that no peer has closed: each one's cookie, and user."""
    owners = {}
    for _, pid, number, _ in islice(program_processes.sockets_in([namespace]), MAX_SOCKETS):
        if (fd := pidfd.copy_of(pid, number)) < 0:
            continue
        with suppress(OSError), libc.closing_fd(fd):  # the descriptor or its process is gone
            poll = select.poll()
            poll.register(fd, select.POLLRDHUP)
            if not poll.poll(0):
                cookie = int.from_bytes(view(fd).getsockopt(socket.SOL_SOCKET, SO_COOKIE, 8), "little")
                owners[cookie] = os.stat(f"/proc/{pid}").st_uid
    return owners


def _mirror(end: SocketRecord, uid: int) -> socket.socket:
    """Return an established socket with the end's addresses. Raises OSError."""
    sock = socket.socket(end.family)
    try:
        # Like the real connection, it must not keep a second listener with SO_REUSEPORT from binding the port.
        os.fchown(sock.fileno(), uid, -1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        sock.setsockopt(socket.IPPROTO_TCP, _TCP_REPAIR, 1)
        for call, name in (("bind", end.local), ("connect", end.shown_peer)):
            address = sockaddr.encode(end.family, *name)
            libc.call(call, sock.fileno(), address, len(address))
    except OSError:
        sock.close()
        raise
    return sock
