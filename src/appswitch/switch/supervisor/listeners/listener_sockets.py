"""Finds the sockets behind listeners' rows in the service table, and the programs that have them open.

A program holds a Unix socket as its listener. With `--generator kernel` it holds a TCP socket of the host instead,
whose state is in the maps of BPF programs (*hooks*), and which has a *gate* for as long as it listens.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import NamedTuple

from appswitch.features.kernel import layout
from appswitch.features.kernel.hooks import Hooks
from appswitch.features.kernel.layout import SocketState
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


def inodes(rows: Sequence[Service], hooks: Sequence[int]) -> dict[int, int]:
    """Return the inodes of the listeners that are still open, by their rows' cookies. Raises OSError."""
    if not rows:
        return {}
    with sock_diag.open_socket() as netlink:
        unix = sock_diag.unix_listener_inodes(netlink)
    found = {row.cookie: unix.get(row.cookie, 0) for row in rows if row.transport != KERNEL_LISTENER}
    if gated := {row.instance: row.cookie for row in rows if row.transport == KERNEL_LISTENER and hooks}:
        ports = {port: gated[gate.instance] for port, gate in Hooks(hooks).gates().items() if gate.instance in gated}
        for inode, state in _states(Hooks(hooks)) if ports else ():
            if state.role == layout.LISTENER and state.real_port in ports:
                found[ports[state.real_port]] = inode
    return {cookie: inode for cookie, inode in found.items() if inode}


def _states(hooks: Hooks) -> list[tuple[int, SocketState]]:
    """Return the inode and state of each socket that the hooks know. The inode is 0 while it waits for accept()."""
    with sock_diag.open_socket() as netlink:
        stored = list(sock_diag.tcp_storage(netlink, hooks.ends.fd))
    return [(sock.inode, SocketState.unpack(sock.value)) for sock in stored if sock.inode or sock.is_unfinished]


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
def _borrowed(holder: Holder) -> Iterator[View]:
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
    with _borrowed(holder) as sock:
        sock.shutdown(socket.SHUT_RDWR)
        with suppress(OSError):  # a Unix socket keeps its queue. Once that is empty, accept() fails and does not block
            while True:
                os.close(sock._accept()[0])  # type: ignore[attr-defined]


def assign_listener(holder: Holder, instance: int) -> None:
    """Record in the hooks' maps that a listener, and its future connections, are the holder's. Raises OSError."""
    hooks, program = Hooks(holder.entry.fds["hooks"]), holder.entry.number
    with _borrowed(holder) as sock:
        state = hooks.state(sock)
        if state.role != layout.LISTENER or (gate := hooks.gate(state.real_port)) is None:
            raise ProcessLookupError
        hooks.set_state(sock, state._replace(program=program))
        if gate.instance != instance:
            hooks.gate_map.put(layout.U32.pack(state.real_port), gate._replace(instance=instance).packed())


def assign_connections(previous: int, successor: ProgramEntry) -> bool:
    """Record in the hooks' maps which connections of the program `previous` its successor has. Raises OSError.

    Returns whether others still wait for accept().
    """
    hooks = Hooks(successor.fds["hooks"])
    sockets = {inode for inode, state in _states(hooks) if state.program == previous and state.role == layout.SERVER}
    for found in holders(sockets - {0}, [successor]).values():
        for holder in found[:1]:
            with suppress(ProcessLookupError), _borrowed(holder) as sock:
                hooks.set_state(sock, hooks.state(sock)._replace(program=successor.number))
    return 0 in sockets
