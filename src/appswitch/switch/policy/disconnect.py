"""Ends the TCP connections of a sandbox that its engine has taken off a network. Under runc they would lead nowhere."""

from __future__ import annotations

import glob
import logging
from collections.abc import Collection
from contextlib import closing, suppress

from appswitch.model.address import is_loopback
from appswitch.model.containers.engine_tags import separation
from appswitch.model.identity import Identity, behind
from appswitch.switch.policy import cut_sockets
from appswitch.switch.queries.view import View
from appswitch.table.ends import EGRESS, INGRESS, End, read_ends
from appswitch.table.store import Table
from appswitch.trap.program import cookie_of

log = logging.getLogger("appswitch.supervisor")


def cut(view: View, removed: Collection[bytes]) -> None:
    """`view.entries`: the sandbox's programs, with their new tags. `removed`: the addresses that it has lost."""
    programs = {entry.number: entry.identity for entry in view.entries}
    paths = glob.glob(f"{glob.escape(view.run_dir.state)}/ends-*")
    ends = [end for path in paths for end in read_ends(path) if end.program in programs]
    with closing(Table(view.run_dir.table, readonly=True)) as table:
        lost = {end.cookie for end in ends if _is_lost(table, programs[end.program], end, removed)}
    count = 0
    for sock in cut_sockets.of_programs(view) if lost else ():
        if (cookie := cookie_of(sock)) in lost and cut_sockets.is_open(sock):
            lost.remove(cookie)
            with suppress(OSError):  # it has ended meanwhile
                cut_sockets.end(sock, discard=False)
                count += 1
    if count:
        log.info("%s has left a network: %d connections were closed", view.entries[0].identity.label, count)


def _is_lost(table: Table, own: Identity, end: End, removed: Collection[bytes]) -> bool:
    if end.kind in (EGRESS, INGRESS) or is_loopback(end.peer[0]) or end.peer[0] == end.local[0]:
        return False  # the engine's own business, or the sandbox's
    if end.local[0] in removed:
        return True
    others = [each.tags for each in table.sandboxes.under(behind(end.peer[0]))]
    if not others and table.names_of(behind(end.peer[0])) is None:
        return False  # an address on a network that it still has
    pairs = [(tags, own.tags) if end.server else (own.tags, tags) for tags in others or [()]]
    return all(separation(*pair) is not None for pair in pairs)
