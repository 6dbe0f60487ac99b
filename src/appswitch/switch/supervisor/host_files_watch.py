"""Covers over the host's files (launch.host_files), laid again when the host has replaced what was beneath them.

As network managers do with /etc/resolv.conf, by rename(2). inotify(7) tells of it, and a process of its own sees to all
programs: it enters their mount namespaces one by one.
"""

from __future__ import annotations

import fcntl
import logging
import os
import select
import signal
import socket
import struct
from collections.abc import Iterable, Iterator
from functools import partial
from typing import NamedTuple

from appswitch.control.paths import RunDir
from appswitch.launch import host_files
from appswitch.linux import libc
from appswitch.linux.capabilities import SIOCGSKNS
from appswitch.linux.program_cgroup import namespace_of
from appswitch.model.address import unpack
from appswitch.switch.loop import SupervisorLoop
from appswitch.switch.processes import Exit
from appswitch.switch.registry import ProgramEntry, Registry
from appswitch.switch.supervisor.forks import Forks

log = logging.getLogger("appswitch.supervisor")

_IN_CLOSE_WRITE, _IN_MOVED_TO, _IN_CREATE, _IN_Q_OVERFLOW = 0x8, 0x80, 0x100, 0x4000
_EVENT = struct.Struct("=iIII")
_CLONE_NEWNS, _CLONE_NEWUSER = 0x00020000, 0x10000000


class Program(NamedTuple):
    """Where its host's name leads. `hostname`: its own, if any."""

    hostname: str | None
    address: str
    uid: int


class HostFiles:
    """Watches /etc from `open` on."""

    def __init__(self, run_dir: RunDir, registry: Registry, loop: SupervisorLoop, forks: Forks) -> None:
        self._run_dir, self._registry, self._loop, self._forks = run_dir, registry, loop, forks
        self._fd = -1
        self._running = self._again = False

    def open(self) -> None:
        """Begin; what has changed while no supervisor was there is made up for."""
        where = os.fsencode(os.path.dirname(host_files.RESOLV_CONF))
        try:
            self._fd = libc.call("inotify_init1", os.O_NONBLOCK | os.O_CLOEXEC)
            libc.call("inotify_add_watch", self._fd, where, _IN_CLOSE_WRITE | _IN_MOVED_TO | _IN_CREATE)
        except OSError as error:
            log.warning("programs lose their names when the host replaces %s: %s", host_files.RESOLV_CONF, error)
            return
        self._loop.watch(self._fd, select.EPOLLIN, self._on_change)
        self._begin()

    def _on_change(self, _: int) -> None:
        wanted = {os.path.basename(path).encode() for path in (host_files.RESOLV_CONF, host_files.HOSTS)}
        if any(mask & _IN_Q_OVERFLOW or name in wanted for mask, name in events(os.read(self._fd, 65536))):
            self._begin()

    def _begin(self) -> None:
        # Never a container's mount namespace: the files there are of its own making.
        entries = [entry for entry in self._registry.entries.values() if entry.container is None]
        self._again = self._running
        if self._running or not entries:
            return
        keep = [entry.diags.queries for entry in entries if entry.attached]
        work = partial(_lay_again, entries, self._run_dir.resolv_conf, self._run_dir.stats)
        try:
            self._forks.spawn("appswitch-etc", work, keep, signal.SIGTERM, self._on_exit)
        except OSError as error:
            log.error("programs do not see what the host's %s says now: %s", host_files.RESOLV_CONF, error)
            return
        self._running = True

    def _on_exit(self, _: Exit) -> None:
        self._running = False
        if self._again:
            self._begin()


def events(data: bytes) -> Iterator[tuple[int, bytes]]:
    """What inotify(7) tells: masks, and names in the directory."""
    at = 0
    while at + _EVENT.size <= len(data):
        _, mask, _, length = _EVENT.unpack_from(data, at)
        at += _EVENT.size + length
        yield mask, data[at - length : at].rstrip(b"\0")


# in a process of its own ----------------------------------------------------------------------------------


def _lay_again(entries: Iterable[ProgramEntry], resolv_conf: str, aside: str) -> None:
    programs = _by_network(entries)
    text, found, hostname = host_files.read_hosts(), host_files.file_ids(), socket.gethostname()
    for pid, program in _namespaces(programs):
        own = host_files.hosts(text, program.hostname or hostname, program.address)
        child = os.fork()  # who has entered a user namespace does not get out again
        if child == 0:
            try:
                _enter(pid)
                host_files.renew(resolv_conf, aside, own, found, program.uid)
            except OSError as error:
                log.info("process %d does not see what the host's files say now: %s", pid, error)
            finally:
                os._exit(0)
        os.waitpid(child, 0)


def _by_network(entries: Iterable[ProgramEntry]) -> dict[int, Program]:
    """Programs by their network namespaces, which all of their processes share."""
    found = {}
    for entry in entries:
        program = Program(entry.hostname, unpack(entry.identity.vip), entry.identity.uid)
        try:
            if entry.attached:
                fd = fcntl.ioctl(entry.diags.queries, SIOCGSKNS)
                found[os.fstat(fd).st_ino] = program
                os.close(fd)
            else:  # about to begin: it may have its covers already
                found[namespace_of(entry.pid)] = program
        except OSError:
            pass  # it has ended
    for other in (0, _inode("self", "net")):
        found.pop(other, None)
    return found


def _namespaces(programs: dict[int, Program]) -> Iterator[tuple[int, Program]]:
    """A process in each mount namespace that their processes have, and whose it is."""
    seen = {_inode("self", "mnt")}
    for pid in filter(str.isdigit, os.listdir("/proc")):
        try:
            program, mounts = programs.get(namespace_of(int(pid))), _inode(pid, "mnt")
        except OSError:
            continue  # it has ended, or is another user's
        if program is not None and mounts not in seen:
            seen.add(mounts)
            yield int(pid), program


def _inode(pid: int | str, kind: str) -> int:
    return os.stat(f"/proc/{pid}/ns/{kind}").st_ino


def _enter(pid: int) -> None:
    """The mount namespace of a process. Root has rights there as it is; others get them with its user namespace."""
    foreign = os.geteuid() != 0 and _inode(pid, "user") != _inode("self", "user")
    pidfd = os.pidfd_open(pid)
    try:
        libc.call("setns", pidfd, _CLONE_NEWNS | (_CLONE_NEWUSER if foreign else 0))
    finally:
        os.close(pidfd)
