"""Finds which of a worker's *ends* (records of connected sockets) may be open, so that the others can be freed."""

from __future__ import annotations

import socket
from collections.abc import Mapping

from appswitch.linux import sock_diag
from appswitch.table.ends import HOST_NETWORK_KINDS, TCP, UNIX, Ends
from appswitch.table.store import Table
from appswitch.trap import engine_network
from appswitch.trap.accepted_sockets import AcceptedSockets
from appswitch.trap.end_sweep import EndSweep
from appswitch.trap.program import TrappedProgram


class LiveEnds:
    """Asks the kernel for the open sockets of the worker's `programs`."""

    def __init__(
        self, table: Table, diag: socket.socket, programs: Mapping[int, TrappedProgram], accepted: AcceptedSockets
    ) -> None:
        self._table, self._diag, self._programs, self._accepted = table, diag, programs, accepted
        self._sweep = EndSweep()

    def cookies(self, ends: Ends) -> set[int]:
        """Return the cookies of the ends that may still be open."""
        owners = {(end.kind, end.program) for end in ends}
        kinds = {kind for kind, _ in owners}
        live = set(self._accepted.untracked)
        # These programs are not attached yet after a restart, or have moved to another worker.
        unlistable = {number for kind, number in owners if kind != UNIX} - self._programs.keys()
        unlistable = {number for number in unlistable if self._table.program(number) is not None}
        if UNIX in kinds:
            live |= sock_diag.unix_cookies(self._diag)
        by_program: dict[int, set[int]] = {number: set() for kind, number in owners if kind == TCP}
        for end in ends if by_program else ():
            if end.kind == TCP:
                by_program[end.program].add(end.cookie)
        chosen = self._sweep.choose(
            {number: tcp_ends for number, tcp_ends in by_program.items() if number in self._programs}
        )
        for number, tcp_ends in by_program.items():
            if number in self._programs and number not in chosen:
                live |= tcp_ends
                continue
            live |= self._accepted.cookies(number)
            if number in chosen:
                cookies = self._programs[number].tcp_cookies()
                if cookies is None:
                    unlistable.add(number)
                else:
                    live |= cookies
        if unlistable:
            live |= ends.newest(unlistable)
        if kinds.intersection(HOST_NETWORK_KINDS):
            live |= sock_diag.tcp_cookies(self._diag) | engine_network.tcp_cookies()
        return live
