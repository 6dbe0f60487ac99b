"""The programs that run now, on all hosts. The table knows other hosts' servers only, so those hosts are asked.

policy-ask, NONCE       True, while a host waits for the answers
policy-answer, ""       {"to": [NONCE, ...], "programs": compressed}, while any host waits
"""

from __future__ import annotations

import os
import select
import time
from collections.abc import Iterable
from contextlib import closing, suppress

from appswitch.model.party import Party
from appswitch.model.policy_versions import compress, decompress
from appswitch.switch.member_list import SWITCH
from appswitch.switch.registry import Entry
from appswitch.table.store import Table

ASK, _ANSWER = "policy-ask", "policy-answer"
#: Seconds that other hosts have to answer.
_PATIENCE = 5.0


def of_this_host(table: Table, entries: Iterable[Entry]) -> list[Party]:
    """Programs without a name that differ in nothing but their addresses count as one."""
    access = table.policy.access()
    identities = (entry.identity for entry in entries)
    return list({who if who.named else (who.tags, who.uid): access.party(who) for who in identities}.values())


def other_hosts(table: Table) -> set[str]:
    return {
        name
        for name, member in table.members().items()
        if not member["own"] and member.get("kind", SWITCH) == SWITCH and member["state"] in ("alive", "suspect")
    }


def ask(table: Table) -> dict[str, list[Party]]:
    """By host, of those that answer in time."""
    hosts = {host for host in other_hosts(table) if not table.policy.access().groups_only(host)}
    found: dict[str, list[Party]] = {}
    if not hosts:
        return found
    nonce, deadline = os.urandom(8).hex(), time.monotonic() + _PATIENCE
    with closing(table.records.watch(_ANSWER)) as watcher:
        table.records.put(ASK, nonce, True)
        try:
            while hosts - found.keys() and select.select([watcher.fd], [], [], max(0, deadline - time.monotonic()))[0]:
                watcher.clear()
                for host in hosts - found.keys():
                    match table.records.get(_ANSWER, "", host):
                        case {"to": list(nonces), "programs": bytes(packed)} if nonce in nonces:
                            with suppress(ValueError, TypeError):
                                found[host] = list(map(Party.of, decompress(packed)))
        finally:
            table.records.put(ASK, nonce, None)
    return found


def answer(table: Table, entries: Iterable[Entry]) -> None:
    """To whoever asks now."""
    nonces = [key for host, key, _ in table.records.of_kind(ASK) if host]
    if not nonces:
        table.records.put(_ANSWER, "", None)
        return
    programs = compress([party.document() for party in of_this_host(table, entries)])
    with suppress(ValueError):  # too many for a record: the asker says that this host did not answer
        table.records.put(_ANSWER, "", {"to": nonces, "programs": programs})


def withdraw_questions(table: Table) -> None:
    """Of processes that died while they waited."""
    for host, key, _ in table.records.of_kind(ASK):
        if not host:
            table.records.put(ASK, key, None)
