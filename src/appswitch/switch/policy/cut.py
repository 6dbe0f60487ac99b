"""Ends the open TCP connections that the policy forbids, and has the relay and the gateway end theirs.

Each host judges every end that it has, of clients and of servers, so a connection is ended even if one end is out of
reach. Ends are visited in the order in which they move (waiting for room, queued, accepted), so that none slips by.
"""

from __future__ import annotations

import glob
import os
import socket
from collections.abc import Iterable
from dataclasses import replace
from functools import cache, partial
from typing import NamedTuple

from appswitch.kernel import sockets as kernel_sockets
from appswitch.linux import sock_diag
from appswitch.model.address import pack, show
from appswitch.model.identity import Identity, check_tags
from appswitch.model.service import TCP
from appswitch.switch.policy import cut_sockets
from appswitch.switch.policy.cut_peers import EXITED, Key, Peers
from appswitch.switch.policy.cut_sockets import Address
from appswitch.switch.policy.cut_verdict import outcomes
from appswitch.switch.queries.view import View
from appswitch.switch.registry import Entry
from appswitch.table import changes
from appswitch.table.ends import EGRESS, OF_HOST, End, read_ends
from appswitch.table.policy import CUT
from appswitch.table.store import Table
from appswitch.trap import queue_export
from appswitch.trap.options import ProgramOptions
from appswitch.trap.program import cookie_of

_DNS = 53


class CutResult(NamedTuple):
    """`ended`: TCP connections. `unjudged`: a line for each one that could not be judged or ended, and stays open."""

    ended: int
    unjudged: list[str]


def cut(view: View, table: Table) -> CutResult:
    sweep = _Sweep(view, table)
    try:
        try:  # first, because a reset hides them
            queued = [each.end for each in kernel_sockets.connections(table.directory) if each.has_queued_data]
        finally:
            changes.wake(table.directory, CUT)
        sweep.run(queued)
    except OSError as error:
        sweep.problems.append(f"not all connections were checked: {error.strerror or error}")
    if not changes.wait_until_handled(table.directory, CUT, queue_export.TIMEOUT):
        sweep.problems.append("UDP conversations were not checked yet: the relay or the gateway does not answer")
    return sweep.result()


class _Sweep:
    """One pass over this host's connections."""

    def __init__(self, view: View, table: Table) -> None:
        self._view, self._table, self._access = view, table, table.policy.access()
        self._entries = {entry.number: entry for entry in view.entries}
        self._outcomes = cache(partial(outcomes, self._access))
        self._visited: set[int] = set()
        self._ended: set[Key | int] = set()
        #: Connections that are allowed or over, as one of their ends has shown.
        self._settled: set[Key | int] = set()
        self._doubts: dict[Key | int, str] = {}
        self.problems: list[str] = []

    def run(self, queued: list[End]) -> None:
        """`queued`: the requests that wait at listeners of the kernel generator, where nothing can discard them."""
        self._peers = Peers(self._view, self._table, self._entries, cut_sockets.existing(self._view))
        self._read_ends()
        for worker in sorted({entry.worker for entry in self._entries.values()}):
            self._visit_queue(queue_export.fetch(self._view.run_dir.state, worker), f"in worker {worker}")
        self._visit_listeners()
        ends = self._read_ends()
        self._peers.ask_hosts_of(ends.values())
        self._report_requests(end for end in queued if end.program in self._entries)
        # A second, wider pass finds the sockets that moved during the first, and those of programs newer than the view.
        for everywhere in (False, True):
            for sock in cut_sockets.of_programs(self._view, everywhere=everywhere):
                if end := ends.get(cookie_of(sock)):
                    self._visit(end, sock, queued=False)
            existing = cut_sockets.existing(self._view)
            if not (missed := (ends.keys() & existing.keys()) - self._visited):
                return
        for end in (ends[cookie] for cookie in missed if not ends[cookie].closed):
            allowed, doubt = self._judge(end, existing[end.cookie])
            if not allowed:
                self._report(end, doubt or "it is denied, but its socket is out of the switch's reach")

    def result(self) -> CutResult:
        lines = sorted(line for key, line in self._doubts.items() if key not in self._settled)
        return CutResult(len(self._ended), self.problems + lines)

    def _read_ends(self) -> dict[int, End]:
        paths = glob.glob(f"{glob.escape(self._view.run_dir.state)}/ends-*")
        stored = [end for path in paths for end in read_ends(path)]
        stored += [each.end for each in kernel_sockets.connections(self._table.directory)]
        # The view may be seconds old: programs may have started or been retagged since.
        for number, record in self._table.programs().items():
            who = Identity(record["name"], pack(record["vip"]), check_tags(record["tags"]), record["uid"])
            worker = self._entries[number].worker if number in self._entries else record["worker"]
            options = ProgramOptions.from_message(record["options"])
            self._entries[number] = Entry(number, who, options, (), record["pid"], worker=worker)
        ends = {end.cookie: end for end in stored if end.program in self._entries}
        self._peers.refresh()
        self._peers.add(ends.values())
        return ends

    def _visit_listeners(self) -> None:
        lengths = _queue_lengths()
        rows = {
            row.cookie: row
            for row in self._table.services(proto=TCP)
            if row.cookie in lengths and row.program in self._entries
        }
        for sock in cut_sockets.of_programs(self._view) if rows else ():
            if row := rows.pop(cookie_of(sock), None):
                entry = self._entries[row.program]
                queue = queue_export.fetch(self._view.run_dir.state, entry.worker, sock.fileno(), lengths[row.cookie])
                self._visit_queue(queue, f"for {entry.identity.label}:{row.port}")
        for row in (rows[cookie] for cookie in rows.keys() & _queue_lengths().keys()):
            label = f"{self._entries[row.program].identity.label}:{row.port}"
            self.problems.append(f"connections waiting for {label}: the listener is out of the switch's reach")

    def _visit_queue(self, queue: Iterable[queue_export.Queued], place: str) -> None:
        try:
            for fd, program, note in queue:
                if program in self._entries:
                    with socket.socket(fileno=os.dup(fd)) as sock:
                        addresses = (note.server, note.server_port), (note.client, note.client_port)
                        end = End(cookie_of(sock), program, note.kind, sock.family, True, *addresses)
                        self._peers.add([end])
                        self._visit(end, sock, queued=True)
        except OSError as error:
            self.problems.append(
                f"connections waiting {place}: the worker did not list them ({error.strerror or error})"
            )

    def _visit(self, end: End, sock: socket.socket, *, queued: bool) -> None:
        if end.cookie in self._visited:
            return
        self._visited.add(end.cookie)
        # A queued request would still be served after its client has gone.
        if cut_sockets.is_open(sock) or (queued and cut_sockets.has_unread_data(sock)):
            allowed, doubt = self._judge(end, cut_sockets.real_peer(sock))
            if doubt:
                if doubt != EXITED or queued or not cut_sockets.peer_has_finished(sock):
                    self._report(end, doubt)
                return
            if not allowed:
                try:
                    cut_sockets.end(sock, discard=queued)
                except OSError as error:
                    self._report(end, f"it is denied, but could not be closed ({error.strerror})")
                    return
                self._ended.add(self._connection(end))
        self._settled.add(self._connection(end))

    def _judge(self, end: End, real: Address | None) -> tuple[bool | None, str]:
        """Whether it is allowed; or None, and why that is not known."""
        if not end.server and self._table.cluster_ips.has(*end.peer):
            if end.kind != EGRESS:
                return True, ""  # only the server's end knows the endpoint, and its host judges that
            end = replace(end, peer=real or end.peer)
        port = (end.local if end.server else end.peer)[1]
        if port == _DNS and not end.server:  # the switch itself answers
            return True, ""
        own = self._access.party(self._entries[end.program].identity)
        for exact in (False, True):
            peers = self._peers.of(end, real, exact=exact)
            found = {each for peer in peers for each in self._outcomes(own, peer, port, serving=end.server)}
            if len(found) == 1:
                return found.pop(), ""
        return None, max(peer.doubt for peer in peers) or "allowed and denied programs share the other address"

    def _connection(self, end: End) -> Key | int:
        return end.cookie if end.kind in OF_HOST else self._peers.key(end)

    def _report(self, end: End, why: str) -> None:
        self._doubts[self._connection(end)] = f"{self._route(end)}: {why}"

    def _report_requests(self, queued: Iterable[End]) -> None:
        for end in queued:
            allowed, doubt = self._judge(end, None)
            if not allowed:
                why = doubt or "it is denied"
                self.problems.append(f"{self._route(end)}: {why}, and its server can still read the queued request")

    def _route(self, end: End) -> str:
        own, peer = self._entries[end.program].identity.label, show(*end.peer)
        return f"{peer} → {own}:{end.local[1]}" if end.server else f"{own} → {peer}"


def _queue_lengths() -> dict[int, int]:
    with sock_diag.open_socket() as netlink:
        return sock_diag.unix_queues(netlink)
