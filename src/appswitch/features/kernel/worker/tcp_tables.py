"""Fills /proc/net/tcp and tcp6 for programs whose virtual addresses exist only in the storage of BPF *hooks*.

Such a program sees regular files there (`features.kernel.launch.network_files`). Its open() waits until the worker has
rewritten the file. Without fanotify the files stay empty, which tools take to mean that the kernel does not list
sockets.
"""

import logging
import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from appswitch.features.kernel import layout
from appswitch.features.kernel.hooks import Hooks
from appswitch.features.kernel.layout import SocketState
from appswitch.linux.events.fanotify import OpenGuard
from appswitch.linux.sockets import sock_diag, tcp_table
from appswitch.model.address import ANY
from appswitch.trap.worker import Worker

log = logging.getLogger("appswitch.worker")

#: Sockets are examined in batches of this size, a few milliseconds each, so that calls are served in between.
_BATCH = 256


class _TableFile(NamedTuple):
    """A program's file for one address family. `storage` is the BPF map of its sockets' addresses."""

    program: int
    family: int
    fd: int
    storage: int


class TcpTables:
    """The files of one worker's programs. It serves one open() at a time."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._guard: OpenGuard | None = None
        self._files: dict[tuple[int, int], _TableFile] = {}

    def add(self, program: int, hooks: Hooks, fds: Sequence[int]) -> None:
        """Take ownership of a program's files."""
        for family, fd in zip(tcp_table.NAMES, fds, strict=False):
            self._files[_file_id(fd)] = _TableFile(program, family, fd, hooks.ends.fd)
        try:
            for fd in fds:
                if self._guard is None:
                    self._guard = OpenGuard()
                    self._await_open(self._guard)
                self._guard.watch(fd)
        except OSError as error:
            log.warning("/proc/net/tcp of program %d stays empty, because fanotify fails: %s", program, error)

    def remove(self, program: int) -> None:
        for key, file in list(self._files.items()):
            if file.program == program:
                del self._files[key]
                if self._guard is not None:
                    with suppress(OSError):
                        self._guard.unwatch(file.fd)
                os.close(file.fd)

    def _await_open(self, guard: OpenGuard) -> None:
        def on_open() -> None:
            if (opened := guard.take()) is not None:
                stop()
                self._continue(guard, opened, self._rewrite(_file_id(opened)))

        stop = self._worker.events.on_readable(guard.fd, on_open)

    def _continue(self, guard: OpenGuard, opened: int, steps: Iterator[bool]) -> None:
        """Run one step of a rewrite. After the last one, or an error, let the open() continue."""
        has_more = False
        try:
            has_more = next(steps, False)
        finally:
            if has_more:
                self._worker.events.call_later(0, lambda: self._continue(guard, opened, steps))
            else:
                self._await_open(guard)
                with suppress(FileNotFoundError):  # the caller was killed meanwhile
                    guard.allow(opened)

    def _rewrite(self, key: tuple[int, int]) -> Iterator[bool]:
        """Write the program's current sockets to its file, and yield True after each batch."""
        if (file := self._files.get(key)) is None:
            return
        lines = [tcp_table.header(file.family)]
        for count, sock in enumerate(sock_diag.tcp_storage(self._worker.diag, file.storage), 1):
            state = SocketState.unpack(sock.value)
            if state.program == file.program and sock.family == file.family:
                peer = (ANY, 0) if state.role == layout.LISTENER else (state.peer, state.peer_port)
                lines.append(tcp_table.line(len(lines) - 1, sock, (state.local, state.local_port), peer))
            if count % _BATCH == 0:
                yield True
        if self._files.get(key) is file:  # otherwise the program has exited
            os.ftruncate(file.fd, os.pwrite(file.fd, b"".join(lines), 0))


def _file_id(fd: int) -> tuple[int, int]:
    status = os.fstat(fd)
    return status.st_dev, status.st_ino
