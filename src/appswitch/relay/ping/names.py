"""Gathers the inputs of the decision on a ping to a virtual IP, and caches it, because a name may have many rows."""

from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import NamedTuple

from appswitch.model.identity import Identity
from appswitch.model.policy.party import Party
from appswitch.model.routing import ping
from appswitch.model.routing.ping import MayPing, PingedProgram
from appswitch.model.routing.results import Deny
from appswitch.model.service import ICMP
from appswitch.relay.other_hosts.remote_conversations import MAX_CANDIDATES
from appswitch.relay.program import RelayProgram
from appswitch.table.containers import name_visibility
from appswitch.table.store import Table
from appswitch.util.limits.bounded_dict import BoundedDict

_MAX_CACHED = 1024


class PingedName(NamedTuple):
    """A virtual IP. For an instance's address, `programs` has the hosts and numbers of those that it stands for."""

    vip: bytes
    programs: frozenset[tuple[str, int]] = frozenset()


class NameDecisions:
    """`by_vip` has this host's attached programs, and its owner keeps it up to date."""

    def __init__(self, table: Table, by_vip: Mapping[bytes, Sequence[RelayProgram]]) -> None:
        self._table = table
        self._by_vip = by_vip
        self._cache = BoundedDict[Hashable, list[MayPing] | Deny](_MAX_CACHED, evict_all=True)
        self._version = -1

    def for_program(self, program: RelayProgram, to: PingedName) -> list[MayPing] | Deny:
        """Decide which hosts may answer a program of this host."""
        caller = program.caller

        def decide() -> list[MayPing] | Deny:
            access = self._table.policy.access()
            is_local = name_visibility.stays_on_host(self._table, caller.identity, caller.container, to.vip)
            programs = [each for each in self._programs_at(to, caller.identity) if not (is_local and each.host)]
            return ping.decide(access.party(caller.identity), caller.sandbox, programs, access)

        return self._cached((program.id, caller.identity, caller.restriction), to, decide)

    def for_other_host(self, client: Party, to: PingedName) -> list[MayPing] | Deny:
        """Decide whether this host answers a client of another."""

        def decide() -> list[MayPing] | Deny:
            programs = [each for each in self._programs_at(to, None) if not each.host]
            return ping.decide(client, None, programs, self._table.policy.access())

        return self._cached(client, to, decide)

    def _cached(
        self, client: Hashable, to: PingedName, decide: Callable[[], list[MayPing] | Deny]
    ) -> list[MayPing] | Deny:
        if (version := self._table.version()) != self._version:
            self._version = version
            self._cache.clear()
        key = client, to, *(each.identity for each in self._attached(to))
        if (decision := self._cache.get(key)) is None:
            decision = self._cache[key] = decide()
        return decision

    def _attached(self, to: PingedName) -> Sequence[RelayProgram]:
        return self._by_vip.get(to.vip, ())[:MAX_CANDIDATES]

    def _programs_at(self, to: PingedName, client: Identity | None) -> list[PingedProgram]:
        table = self._table
        rows = [*(each.service_row(0, to.vip) for each in self._attached(to)), *table.under(to.vip)]
        rows, _ = table.lookup(to.vip, 0, ICMP, client, more=rows)  # drops those that have lost the address
        claims = table.claims(to.vip)
        if to.programs:
            hosts = {host for host, _ in to.programs}
            rows = [row for row in rows if (row.host, row.program) in to.programs]
            claims = [claim for claim in claims if claim.host in hosts]
        return ping.programs_at(rows, claims, table.policy.access())
