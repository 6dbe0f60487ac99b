"""Finds the sockets behind listeners' rows in the service table, and the programs that have them open.

A program holds a Unix socket as its listener. With `--generator kernel` it holds a TCP socket of the host instead,
which only that feature can find (`KernelListenerHooks`).
"""

import os
import socket
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import NamedTuple

from appswitch.linux.process import pidfd, program_processes
from appswitch.linux.sockets import sock_diag
from appswitch.linux.sockets.view import View, release, view
from appswitch.model.service import KERNEL_LISTENER, Service
from appswitch.switch.registry import ProgramEntry


class Holder(NamedTuple):
    """A program whose process `pid` has the socket with this inode at the descriptor `number`."""

    entry: ProgramEntry
    pid: int
    number: int
    inode: int


class KernelListenerHooks:
    """The interface by which the kernel generator hands over listeners that are TCP sockets of the host.

    `hook_fds` are the descriptors of the BPF programs and maps that know those sockets. Without that feature, no such
    listener is ever found, so none is handed over.
    """

    def inodes(self, rows: Sequence[Service], hook_fds: Sequence[int]) -> dict[int, int]:
        """Return the inodes of the listeners that are still open, by their rows' cookies. Raises OSError."""
        return {}

    def stored_keys(self, cookie: int) -> list[str]:
        """Return the keys under which a worker's extension stores a listener's descriptors."""
        return []

    def assign_listener(self, holder: Holder, instance: int) -> None:
        """Record that a listener, and its future connections, are the holder's. Raises OSError."""

    def assign_connections(self, previous: int, successor: ProgramEntry) -> bool:
        """Record which connections of the program `previous` its successor has. Raises OSError.

        Returns whether others still wait for accept().
        """
        return False


def inodes(rows: Sequence[Service], kernel_listeners: KernelListenerHooks, hook_fds: Sequence[int]) -> dict[int, int]:
    """Return the inodes of the listeners that are still open, by their rows' cookies. Raises OSError."""
    if not rows:
        return {}
    with sock_diag.open_socket() as netlink:
        unix = sock_diag.unix_listener_inodes(netlink)
    found = {row.cookie: unix.get(row.cookie, 0) for row in rows if row.transport != KERNEL_LISTENER}
    if hook_fds and (on_host := [row for row in rows if row.transport == KERNEL_LISTENER]):
        found |= kernel_listeners.inodes(on_host, hook_fds)
    return {cookie: inode for cookie, inode in found.items() if inode}


def holders(wanted: Collection[int], entries: Iterable[ProgramEntry]) -> dict[int, list[Holder]]:
    """Return those of the programs that have each of these sockets, by its inode."""
    by_namespace: dict[int, list[ProgramEntry]] = {}
    for entry in entries if wanted else ():
        with suppress(OSError):
            by_namespace.setdefault(entry.namespace, []).append(entry)
    found: dict[int, list[Holder]] = {inode: [] for inode in wanted}
    for netns, pid, number, inode in program_processes.sockets_in(by_namespace):
        if inode in found:
            found[inode] += [Holder(each, pid, number, inode) for each in by_namespace[netns] if each.has_process(pid)]
    return found


@contextmanager
def borrowed(holder: Holder) -> Iterator[View]:
    """Yield a copy of a holder's socket. Raises ProcessLookupError if the process no longer has it."""
    if (fd := pidfd.copy_of(holder.pid, holder.number)) < 0:
        raise ProcessLookupError
    if os.readlink(f"/proc/self/fd/{fd}") != f"socket:[{holder.inode}]":
        os.close(fd)
        raise ProcessLookupError
    sock = view(fd)
    try:
        yield sock
    finally:
        release(sock)


def revoke(holder: Holder) -> None:
    """Shut a listener down for all who have it, and reset the connections in its queue. Raises OSError."""
    with borrowed(holder) as sock:
        sock.shutdown(socket.SHUT_RDWR)
        with suppress(OSError):  # a Unix socket keeps its queue. Once that is empty, accept() fails and does not block
            while True:
                os.close(sock._accept()[0])  # type: ignore[attr-defined]
