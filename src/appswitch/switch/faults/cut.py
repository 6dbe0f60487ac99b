"""Implements `fault add --cut`: closes the open TCP connections that a fault applies to, at their clients' ends.

It finds and closes sockets as `policy apply --cut` does.
"""

import socket

from appswitch.launch import check_runner
from appswitch.linux.sockets.tcp import is_connecting
from appswitch.model.address import show, unpack
from appswitch.model.faults import InjectedFault
from appswitch.model.routing.route import Caller
from appswitch.model.service import TCP
from appswitch.model.telemetry.flow import FAILED, Flow
from appswitch.switch.policy import cut_sockets
from appswitch.switch.queries.view import View
from appswitch.table import redirects
from appswitch.table.connections.ends import SocketRecord
from appswitch.table.fault_matching import FaultMatcher
from appswitch.table.outside.dns_servers import is_intercepted
from appswitch.table.outside.outside_names import OutsideNames
from appswitch.table.store import Table
from appswitch.table.telemetry.counters import Counters
from appswitch.table.telemetry.flows import Recorder
from appswitch.trap.program import cookie_of


def cut(view: View, table: Table, fault: InjectedFault) -> list[str]:
    """Close the connections, and count them as hits. Return a warning for each one that may still be open."""
    sweep = _FaultSweep(view, table, fault)
    try:
        sweep.run()
    except OSError as error:
        sweep.warnings.append(f"not all open connections were checked: {error.strerror or error}")
    sweep.record()
    return sweep.warnings


class _FaultSweep:
    def __init__(self, view: View, table: Table, fault: InjectedFault) -> None:
        self._view = view
        self._table = table
        self._fault = fault
        self._clients = {
            entry.number: Caller(
                entry.identity, container=entry.container, program=entry.number, links=entry.options.link
            )
            for entry in view.entries
            if fault.is_from(entry.number, entry.identity)
        }
        self._closed: list[SocketRecord] = []
        self.warnings: list[str] = []

    def run(self) -> None:
        ends = self._matching_ends()
        for sock in check_runner.command_sockets():  # no fault applies to a health command
            ends.pop(cookie_of(sock), None)
        # A second, wider pass finds the sockets that moved during the first.
        for everywhere in (False, True):
            existing = cut_sockets.open_cookies(self._view)
            if not (ends := {cookie: end for cookie, end in ends.items() if cookie in existing}):
                return
            for sock in cut_sockets.program_sockets(self._view.entries, everywhere=everywhere):
                if (end := ends.pop(cookie_of(sock), None)) is not None:
                    self._visit(end, sock)
        for cookie in ends.keys() & cut_sockets.open_cookies(self._view).keys():
            self._warn(ends[cookie], "its socket is out of the switch's reach")

    def _matching_ends(self) -> dict[int, SocketRecord]:
        """Return the clients' ends of the connections to the fault's target, by cookie. Some may be closed."""
        stored = cut_sockets.recorded_ends(self._view)
        stored += [connection.end for connection in self._view.sockets.connections(self._table.directory)]
        stored = [end for end in stored if end.program in self._clients and not (end.server or end.closed)]
        matcher = FaultMatcher(self._table, OutsideNames(self._table))
        matching = {
            (program, peer)
            for program, peer in {(end.program, end.peer) for end in stored if not is_intercepted(self._table, end)}
            if self._fault.to.matches(matcher.dialed(self._clients[program], *peer, TCP))
        }
        return {end.cookie: end for end in stored if (end.program, end.peer) in matching}

    def _visit(self, end: SocketRecord, sock: socket.socket) -> None:
        """Close an open connection. One that is still connecting stays, because the fault may be suspending it."""
        if not cut_sockets.is_open(sock) or (sock.family != socket.AF_UNIX and is_connecting(sock)):
            return
        if self._fault.effect is None and self._table.faults.take([self._fault]) is None:
            return
        try:
            cut_sockets.abort(sock, discard=False)
        except OSError as error:
            self._warn(end, error.strerror or str(error))
        else:
            self._closed.append(end)

    def _warn(self, end: SocketRecord, reason: str) -> None:
        label = self._clients[end.program].identity.label
        self.warnings.append(f"the connection from {label} to {show(*end.peer)} was not cut: {reason}")

    def record(self) -> None:
        """Add the closed connections to the flows, the counters and the fault's hits."""
        if not self._closed:
            return
        if self._fault.effect is not None:  # otherwise `_visit` has counted them
            self._table.faults.count_cuts(self._fault.id, len(self._closed))
        Counters(f"{self._view.run_dir.stats}/faults").add("injected_faults", len(self._closed))
        recorder = Recorder(self._table.directory)
        reason = self._fault._replace(effect=None).reason
        for end in self._closed:
            identity = self._clients[end.program].identity
            address, port = end.peer
            name = redirects.service_name(self._table, identity, address)
            recorder.add(Flow(identity.label, end.program, name, unpack(address), port, TCP, FAILED, reason))
