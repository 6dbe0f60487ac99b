"""Mounts each program's own files of /etc again (launch.host_files) when the host replaces its own.

Network managers replace /etc/resolv.conf with rename(2), which removes the mounts on it. inotify(7) reports that, and a
forked process then enters the programs' mount namespaces one by one.
"""

from __future__ import annotations

import logging
import os
import select
import signal
import socket
from collections.abc import Iterable
from functools import partial

from appswitch.launch import accounts, host_files, nsswitch
from appswitch.linux.events import inotify
from appswitch.model.address import unpack
from appswitch.switch.processes import Exit
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.programs import mount_namespaces

log = logging.getLogger("appswitch.supervisor")


class HostFiles:
    def __init__(self, context: SupervisorContext) -> None:
        self._run_dir, self._registry = context.run_dir, context.registry
        self._loop, self._forks = context.loop, context.forks
        self._fd = -1
        self._running = self._changed_again = False

    def open(self) -> None:
        """Start watching, and catch up with changes that happened while no supervisor was running."""
        directory = os.path.dirname(host_files.RESOLV_CONF)
        try:
            self._fd = inotify.create()
            inotify.watch(self._fd, directory, inotify.CLOSE_WRITE | inotify.MOVED_TO | inotify.CREATE)
        except OSError as error:
            log.warning("programs lose their names when the host replaces %s: %s", host_files.RESOLV_CONF, error)
            return
        self._loop.watch(self._fd, select.EPOLLIN, self._on_change)
        self._remount_in_child()

    def _on_change(self, _: int) -> None:
        wanted = {os.path.basename(path).encode() for path in host_files.OVERRIDDEN}
        if inotify.concerns(self._fd, wanted):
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


# The rest runs in the forked process.


def _remount(entries: Iterable[ProgramEntry], resolv_conf: str, scratch_dir: str) -> None:
    text = host_files.read(host_files.HOSTS)
    texts = {path: host_files.read(path) for path in (accounts.PASSWD, accounts.GROUP)}
    texts[nsswitch.path()] = nsswitch.for_programs(nsswitch.read())
    file_ids = host_files.file_ids()
    hostname = socket.gethostname()

    def renew(entry: ProgramEntry) -> None:
        hosts = host_files.hosts(text, entry.hostname or hostname, entry.own_address or unpack(entry.identity.vip))
        host_files.renew(resolv_conf, scratch_dir, {host_files.HOSTS: hosts, **texts}, file_ids, entry.identity.uid)

    mount_namespaces.run_in_each(entries, renew)
