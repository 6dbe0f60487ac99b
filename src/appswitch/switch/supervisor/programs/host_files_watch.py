"""Mounts each program's /etc/hosts and /etc/resolv.conf again (launch.host_files) when the host replaces its own.

Network managers replace /etc/resolv.conf with rename(2), which removes the mounts on it. inotify(7) reports that, and a
forked process then enters the programs' mount namespaces one by one.
"""

from __future__ import annotations

import logging
import os
import select
import signal
import socket
import struct
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial

from appswitch.launch import host_files
from appswitch.linux import libc
from appswitch.linux.isolation import namespace
from appswitch.linux.isolation.program_cgroup import namespace_of
from appswitch.linux.process import procfs
from appswitch.model.address import unpack
from appswitch.switch.processes import Exit
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext

log = logging.getLogger("appswitch.supervisor")

_IN_CLOSE_WRITE, _IN_MOVED_TO, _IN_CREATE, _IN_Q_OVERFLOW = 0x8, 0x80, 0x100, 0x4000
_EVENT = struct.Struct("=iIII")  # struct inotify_event: watch, mask, cookie, length of the name
_CLONE_NEWNS, _CLONE_NEWUSER = 0x00020000, 0x10000000


class HostFiles:
    def __init__(self, context: SupervisorContext) -> None:
        self._run_dir, self._registry = context.run_dir, context.registry
        self._loop, self._forks = context.loop, context.forks
        self._fd = -1
        self._running = self._changed_again = False

    def open(self) -> None:
        """Start watching, and catch up with changes that happened while no supervisor was running."""
        directory = os.fsencode(os.path.dirname(host_files.RESOLV_CONF))
        try:
            self._fd = libc.call("inotify_init1", os.O_NONBLOCK | os.O_CLOEXEC)
            libc.call("inotify_add_watch", self._fd, directory, _IN_CLOSE_WRITE | _IN_MOVED_TO | _IN_CREATE)
        except OSError as error:
            log.warning("programs lose their names when the host replaces %s: %s", host_files.RESOLV_CONF, error)
            return
        self._loop.watch(self._fd, select.EPOLLIN, self._on_change)
        self._remount_in_child()

    def _on_change(self, _: int) -> None:
        wanted = {os.path.basename(path).encode() for path in (host_files.RESOLV_CONF, host_files.HOSTS)}
        if any(mask & _IN_Q_OVERFLOW or name in wanted for mask, name in events(os.read(self._fd, 65536))):
            self._remount_in_child()

    def _remount_in_child(self) -> None:
        # Skip containers, whose files come from their engine.
        entries = [entry for entry in self._registry.entries.values() if entry.container is None]
        self._changed_again = self._running
        if self._running or not entries:
            return
        keep = [entry.diags.queries for entry in entries if entry.attached]  # sockets in their network namespaces
        work = partial(_remount, entries, self._run_dir.resolv_conf, self._run_dir.stats)
        try:
            self._forks.spawn("appswitch-etc", work, keep, signal.SIGTERM, self._on_exit)
        except OSError as error:
            log.error("programs do not see what the host's %s says now: %s", host_files.RESOLV_CONF, error)
            return
        self._running = True

    def _on_exit(self, _: Exit) -> None:
        self._running = False
        if self._changed_again:
            self._remount_in_child()


def events(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the mask and file name of each inotify(7) event."""
    offset = 0
    while offset + _EVENT.size <= len(data):
        _, mask, _, length = _EVENT.unpack_from(data, offset)
        offset += _EVENT.size + length
        yield mask, data[offset - length : offset].rstrip(b"\0")


# The rest runs in the forked process.


def _remount(entries: Iterable[ProgramEntry], resolv_conf: str, scratch_dir: str) -> None:
    programs = _by_network(entries)
    text, file_ids, hostname = host_files.read_hosts(), host_files.file_ids(), socket.gethostname()
    for pid, entry in _namespaces(programs):
        hosts = host_files.hosts(text, entry.hostname or hostname, entry.own_address or unpack(entry.identity.vip))
        child = os.fork()  # a process cannot leave a user namespace that it has entered
        if child == 0:
            try:
                _enter(pid)
                host_files.renew(resolv_conf, scratch_dir, hosts, file_ids, entry.identity.uid)
            except OSError as error:
                log.info("process %d does not see what the host's files say now: %s", pid, error)
            finally:
                os._exit(0)
        os.waitpid(child, 0)


def _by_network(entries: Iterable[ProgramEntry]) -> dict[int, ProgramEntry]:
    """Return the programs by the inode of their network namespace, which all processes of a program share."""
    programs = {}
    for entry in entries:
        with suppress(OSError):  # it has exited
            # One that is not attached is still starting, but may already have its mounts.
            inode = namespace.of_socket(entry.diags.queries) if entry.attached else namespace_of(entry.pid)
            programs[inode] = entry
    for invalid in (0, _inode("self", "net")):  # unknown, or the host's own
        programs.pop(invalid, None)
    return programs


def _namespaces(programs: dict[int, ProgramEntry]) -> Iterator[tuple[int, ProgramEntry]]:
    """Yield one process for each mount namespace of these programs, with its program."""
    seen = {_inode("self", "mnt")}
    for pid in procfs.processes():
        try:
            program, mounts = programs.get(namespace_of(pid)), _inode(pid, "mnt")
        except OSError:
            continue  # it has exited, or belongs to another user
        if program is not None and mounts not in seen:
            seen.add(mounts)
            yield pid, program


def _inode(pid: int | str, kind: str) -> int:
    return os.stat(f"/proc/{pid}/ns/{kind}").st_ino


def _enter(pid: int) -> None:
    """Enter the mount namespace of a process. Users other than root must enter its user namespace, too."""
    enter_user = os.geteuid() != 0 and _inode(pid, "user") != _inode("self", "user")
    with libc.closing_fd(os.pidfd_open(pid)) as pidfd:
        libc.call("setns", pidfd, _CLONE_NEWNS | (_CLONE_NEWUSER if enter_user else 0))
