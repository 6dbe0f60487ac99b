"""Implements `policy apply --cut`: closes open TCP connections that the policy denies.

The relay (UDP) and gateway processes are woken to do the same. Each host checks all its ends, of clients and servers,
so a connection is closed even if the other end is unreachable. A server's end is first held by a *worker* (the process
that answers programs' system calls), then waits in the listener's queue, and is then accepted. Ends are visited in that
order, so that none is missed.

Connections that are still connecting, half-closed or queued are closed too, and a queued request is discarded. Those of
a host that is on standby after `down --force` are cut when its next switch adopts the programs.
"""

import logging
import os
import socket
import time
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial

from appswitch.cluster.policy_heads import CutReport
from appswitch.linux.sockets import sock_diag
from appswitch.linux.sockets.tcp import has_unread_data
from appswitch.model.address import pack, show
from appswitch.model.identity import Identity, check_tags
from appswitch.model.service import TCP
from appswitch.switch.policy import cut_sockets
from appswitch.switch.policy.cut_peers import EXITED, ConnectionKey, PeerResolver
from appswitch.switch.policy.cut_sockets import Address
from appswitch.switch.policy.cut_verdict import outcomes
from appswitch.switch.queries.view import View
from appswitch.switch.registry import ProgramEntry
from appswitch.table import changes
from appswitch.table.connections.ends import EGRESS, HOST_NETWORK_KINDS, SocketRecord
from appswitch.table.outside.dns_servers import is_intercepted
from appswitch.table.policy import CUT
from appswitch.table.store import Table
from appswitch.trap.listeners import queue_export
from appswitch.trap.options import ProgramOptions
from appswitch.trap.program import cookie_of

log = logging.getLogger("appswitch.policy")

#: Seconds that a reset from another host gets to pass through this host's gateway process.
_RESET_DELAY = 0.5
_AMBIGUOUS = "allowed and denied programs share the other address"


def cut(view: View, table: Table, version_id: str) -> CutReport:
    """Close this host's connections that the policy denies, and wait for the relay and the gateway to do so."""
    sweep = _Sweep(view, table)
    try:
        try:  # read these first, because a reset hides them
            queued = [each.end for each in view.sockets.connections(table.directory) if each.has_queued_data]
        finally:
            changes.wake(table.directory, CUT)
        sweep.run(queued)
    except OSError as error:
        sweep.problems.append(f"not all connections were checked: {error.strerror or error}")
    if not changes.wait_until_handled(table.directory, CUT, queue_export.TIMEOUT):
        sweep.problems.append("UDP conversations were not checked yet: the relay or the gateway does not answer")
    with suppress(OSError):  # the warnings then stay
        sweep.recheck_undecided()
    report = sweep.report(version_id)
    log.info("connections that the policy denies, and that were cut: %d", report.ended)
    for line in report.unjudged:
        log.warning("--cut: %s", line)
    return report


class _Sweep:
    """One pass over this host's connections. Sockets are identified by their kernel cookies (SO_COOKIE)."""

    def __init__(self, view: View, table: Table) -> None:
        self._view, self._table, self._access = view, table, table.policy.access()
        self._entries = {entry.number: entry for entry in view.entries}
        self._outcomes = cache(partial(outcomes, self._access))
        self._visited: set[int] = set()
        self._closed: set[ConnectionKey | int] = set()
        #: Connections that one of their ends has shown to be allowed or closed. Warnings about them are dropped.
        self._settled: set[ConnectionKey | int] = set()
        self._warnings: dict[ConnectionKey | int, str] = {}
        #: The accepted ends whose peers could not be identified, by cookie.
        self._undecided: dict[int, SocketRecord] = {}
        self.problems: list[str] = []

    def run(self, queued: list[SocketRecord]) -> None:
        """Check every end. `queued` are those with data at a `--generator kernel` listener, which cannot be dropped."""
        self._peers = PeerResolver(self._view, self._table, self._entries, cut_sockets.open_cookies(self._view))
        self._read_ends()
        for worker in sorted({entry.worker for entry in self._entries.values()}):
            self._visit_queue(queue_export.fetch(self._view.run_dir.state, worker), f"in worker {worker}")
        self._visit_listener_queues()
        ends = self._read_ends()
        self._peers.prefetch_programs(ends.values())
        self._warn_of_queued_requests(end for end in queued if end.program in self._entries)
        # A second, wider pass finds the sockets that moved during the first, and those of programs newer than the view.
        for everywhere in (False, True):
            for sock in cut_sockets.program_sockets(self._view.entries, everywhere=everywhere):
                if end := ends.get(cookie_of(sock)):
                    self._visit(end, sock, queued=False)
            existing = cut_sockets.open_cookies(self._view)
            if not (missed := (ends.keys() & existing.keys()) - self._visited):
                return
        for end in (ends[cookie] for cookie in missed if not ends[cookie].closed):
            allowed, unknown_reason = self._evaluate(end, existing[end.cookie])
            if not allowed:
                self._warn(end, unknown_reason or "it is denied, but its socket is out of the switch's reach")

    def recheck_undecided(self) -> None:
        """Drop the warnings about connections that have closed since they were checked.

        All hosts cut at the same time, and one that has closed its end can no longer tell which program had it.
        """
        if not self._undecided:
            return
        time.sleep(_RESET_DELAY)
        still_open = set(cut_sockets.open_cookies(self._view))
        for sock in cut_sockets.program_sockets(self._view.entries):
            if (cookie := cookie_of(sock)) not in self._undecided:
                continue
            if cut_sockets.is_open(sock):
                still_open.add(cookie)
            else:
                still_open.discard(cookie)
        for cookie in self._undecided.keys() - still_open:
            self._settled.add(self._connection_key(self._undecided[cookie]))

    def report(self, version_id: str) -> CutReport:
        lines = sorted(line for key, line in self._warnings.items() if key not in self._settled)
        return CutReport(version_id, len(self._closed), self.problems + lines)

    def _read_ends(self) -> dict[int, SocketRecord]:
        """Reload this host's programs, and return the recorded ends of their connections by cookie."""
        stored = cut_sockets.recorded_ends(self._view)
        stored += [connection.end for connection in self._view.sockets.connections(self._table.directory)]
        # The view may be seconds old: programs may have started or been retagged since.
        for number, record in self._table.programs().items():
            identity = Identity(record["name"], pack(record["vip"]), check_tags(record["tags"]), record["uid"])
            worker = self._entries[number].worker if number in self._entries else record["worker"]
            options = ProgramOptions.from_message(record["options"])
            self._entries[number] = ProgramEntry(number, identity, options, (), record["pid"], worker=worker)
        ends = {end.cookie: end for end in stored if end.program in self._entries}
        self._peers.refresh()
        self._peers.add(ends.values())
        return ends

    def _visit_listener_queues(self) -> None:
        lengths = _queue_lengths()
        rows = {
            row.cookie: row
            for row in self._table.services(proto=TCP)
            if row.cookie in lengths and row.program in self._entries
        }
        for sock in cut_sockets.program_sockets(self._view.entries) if rows else ():
            if row := rows.pop(cookie_of(sock), None):
                entry = self._entries[row.program]
                queue = queue_export.fetch(self._view.run_dir.state, entry.worker, sock.fileno(), lengths[row.cookie])
                self._visit_queue(queue, f"for {entry.identity.label}:{row.port}")
        for row in (rows[cookie] for cookie in rows.keys() & _queue_lengths().keys()):
            label = f"{self._entries[row.program].identity.label}:{row.port}"
            self.problems.append(f"connections waiting for {label}: the listener is out of the switch's reach")

    def _visit_queue(self, queue: Iterable[queue_export.Queued], location: str) -> None:
        """Check the unaccepted connections that a worker exports. `location` names the queue in error messages."""
        try:
            for fd, program, metadata in queue:
                if program in self._entries:
                    with socket.socket(fileno=os.dup(fd)) as sock:
                        addresses = (metadata.server, metadata.server_port), (metadata.client, metadata.client_port)
                        end = SocketRecord(cookie_of(sock), program, metadata.kind, sock.family, True, *addresses)
                        self._peers.add([end])
                        self._visit(end, sock, queued=True)
        except OSError as error:
            reason = error.strerror or error
            self.problems.append(f"connections waiting {location}: the worker did not list them ({reason})")

    def _visit(self, end: SocketRecord, sock: socket.socket, *, queued: bool) -> None:
        """Close `sock` if the policy denies its connection. `queued` means that the server has not accepted it yet."""
        if end.cookie in self._visited:
            return
        self._visited.add(end.cookie)
        # A queued request would still be served after its client has gone.
        if cut_sockets.is_open(sock) or (queued and has_unread_data(sock)):
            allowed, unknown_reason = self._evaluate(end, cut_sockets.real_peer(sock))
            if unknown_reason:
                # A peer that has only half-closed still has its end, which its own host judges.
                may_be_gone = unknown_reason in (EXITED, _AMBIGUOUS) and not queued
                if not (may_be_gone and cut_sockets.peer_has_finished(sock)):
                    self._warn(end, unknown_reason)
                    if not queued:
                        log.debug("--cut will check %s again", self._describe(end))
                        self._undecided[end.cookie] = end
                return
            if not allowed:
                try:
                    cut_sockets.abort(sock, discard=queued)
                except OSError as error:
                    self._warn(end, f"it is denied, but could not be closed ({error.strerror})")
                    return
                self._closed.add(self._connection_key(end))
        self._settled.add(self._connection_key(end))

    def _evaluate(self, end: SocketRecord, real_peer: Address | None) -> tuple[bool | None, str]:
        """Return whether the policy allows the connection, or None and the reason why that cannot be determined."""
        if not end.server and self._table.cluster_ips.has(*end.peer):
            if end.kind != EGRESS:
                return True, ""  # only the server's end knows the endpoint behind a ClusterIP, so its host decides
            if real_peer == end.peer and self._table.cluster_ips.get(*end.peer):
                return True, ""  # kube-proxy has chosen the endpoint
            end = replace(end, peer=real_peer or end.peer)
        elif not end.server and end.kind == EGRESS and self._table.engine_namespaces.under(end.peer[0]):
            end = replace(end, peer=real_peer or end.peer)  # a detour to a virtual IP
        port = (end.local if end.server else end.peer)[1]
        if is_intercepted(self._table, end):
            return True, ""
        own_party = self._access.party(self._entries[end.program].identity)
        for thorough in (False, True):  # make extra requests to other hosts only if the verdict is ambiguous
            peers = self._peers.candidates(end, real_peer, thorough=thorough)
            verdicts = {
                allowed for peer in peers for allowed in self._outcomes(own_party, peer, port, serving=end.server)
            }
            if len(verdicts) == 1:
                return verdicts.pop(), ""
        return None, max(peer.unknown_reason for peer in peers) or _AMBIGUOUS

    def _connection_key(self, end: SocketRecord) -> ConnectionKey | int:
        """Return a key that identifies the connection, so that its two ends are counted once."""
        return end.cookie if end.kind in HOST_NETWORK_KINDS else self._peers.connection_key(end)

    def _warn(self, end: SocketRecord, reason: str) -> None:
        self._warnings[self._connection_key(end)] = f"{self._describe(end)}: {reason}"

    def _warn_of_queued_requests(self, queued: Iterable[SocketRecord]) -> None:
        """Warn of requests that may be denied but that their servers can still read."""
        for end in queued:
            allowed, unknown_reason = self._evaluate(end, None)
            if not allowed:
                reason = unknown_reason or "it is denied"
                self.problems.append(
                    f"{self._describe(end)}: {reason}, and its server can still read the queued request"
                )

    def _describe(self, end: SocketRecord) -> str:
        label, peer = self._entries[end.program].identity.label, show(*end.peer)
        return f"{peer} → {label}:{end.local[1]}" if end.server else f"{label} → {peer}"


def _queue_lengths() -> dict[int, int]:
    """Return the queue length of each Unix listener, by cookie."""
    with sock_diag.open_socket() as netlink:
        return sock_diag.unix_queues(netlink)
