"""Finds which of a worker's recorded sockets may be open, so that the others can be freed.

Sockets are identified by SO_COOKIE. Listing a namespace's TCP sockets makes the kernel walk its whole connection table,
which takes milliseconds. So a sweep lists only the programs that have made many connections, and one other in rotation.
The ends of the remaining programs count as open.
"""

import socket
from collections.abc import Mapping

from appswitch.linux.sockets import sock_diag
from appswitch.table.connections.ends import HOST_NETWORK_KINDS, TCP, UNIX, SocketRecords
from appswitch.table.store import Table
from appswitch.trap import network
from appswitch.trap.inspection.accepted_sockets import AcceptedSockets
from appswitch.trap.program import TrappedProgram

#: A program with fewer new ends than this since its last listing waits for its turn.
MIN_NEW_ENDS = 64


class EndSweep:
    """Remembers which programs earlier sweeps have listed."""

    def __init__(self) -> None:
        #: The ends that each program had at its last listing, least recently listed first.
        self._checked: dict[int, set[int]] = {}

    def choose(self, ends: Mapping[int, set[int]]) -> set[int]:
        """Return the programs to list now. `ends` has the cookies of each program's TCP ends."""
        self._checked = {number: previous for number, previous in self._checked.items() if number in ends}
        for number in ends:
            self._checked.setdefault(number, set())
        busy = {number for number, previous in self._checked.items() if len(ends[number] - previous) >= MIN_NEW_ENDS}
        longest_unlisted = [number for number in self._checked if number not in busy][:1]
        chosen = busy.union(longest_unlisted)
        for number in chosen:  # move them to the end
            del self._checked[number]
            self._checked[number] = ends[number]
        return chosen


class LiveEnds:
    """Asks the kernel for the open sockets of the worker's `programs`."""

    def __init__(
        self, table: Table, diag: socket.socket, programs: Mapping[int, TrappedProgram], accepted: AcceptedSockets
    ) -> None:
        self._table, self._diag, self._programs, self._accepted = table, diag, programs, accepted
        self._sweep, self._engine_sweep = EndSweep(), EndSweep()

    def cookies(self, ends: SocketRecords) -> set[int]:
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
        if by_program:
            for end in ends:
                if end.kind == TCP:
                    by_program[end.program].add(end.cookie)
        attached = {number: tcp_ends for number, tcp_ends in by_program.items() if number in self._programs}
        chosen = self._sweep.choose(attached)
        for number, tcp_ends in by_program.items():
            if number in attached and number not in chosen:
                live |= tcp_ends
                continue
            live |= self._accepted.cookies(number)
            if number in chosen:
                try:
                    live |= sock_diag.tcp_cookies(self._programs[number].diag)
                except OSError:
                    unlistable.add(number)
        if unlistable:
            live |= ends.newest(unlistable)
        if kinds.intersection(HOST_NETWORK_KINDS):
            live |= sock_diag.tcp_cookies(self._diag) | self._in_engines(ends)
        return live

    def _in_engines(self, ends: SocketRecords) -> set[int]:
        """Return the cookies of the ends that may be open in the namespaces that engines have made for containers."""
        by_program: dict[int, set[int]] = {}
        for end in ends:
            if end.kind in HOST_NETWORK_KINDS:
                by_program.setdefault(end.program, set()).add(end.cookie)
        if not by_program.keys() <= self._programs.keys():  # any container may have the sockets of an exited program
            return network.tcp_cookies(each.network for each in self._programs.values())
        # A listener's connections can pass to the other programs of its virtual IP.
        vips = {program.identity.vip for program in self._programs.values() if program.container is not None}
        owners = {number: own for number, own in by_program.items() if self._programs[number].identity.vip in vips}
        chosen = self._engine_sweep.choose(owners)
        vips = {self._programs[number].identity.vip for number in chosen}
        live = network.tcp_cookies(each.network for each in self._programs.values() if each.identity.vip in vips)
        return live.union(*(own for number, own in owners.items() if number not in chosen))
