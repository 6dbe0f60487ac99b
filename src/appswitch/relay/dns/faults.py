"""Applies `appswitch fault add --dns-fail` to DNS queries. The relay imports this module when it meets the first.

A hit is a *lookup*, which consists of several queries: one for each address family and search domain, and their
retries. All of them get the verdict of the first, provided that a retry keeps its query's ID.

Other effects, such as `--refuse`, never affect the queries that the switch answers.

The fault applies whichever ports `--to` names. A retry with a new query ID, as Go's resolver sends, is a new attempt.
"""

import time
from dataclasses import dataclass, field

from appswitch.dns import message as dns
from appswitch.dns.forward import Stats
from appswitch.dns.resolv_conf import MARKERS
from appswitch.model import faults
from appswitch.model.faults import InjectedFault
from appswitch.model.identity import DOMAIN
from appswitch.relay.dns.filtering import DnsFilter
from appswitch.relay.dns.query import ProgramQuery
from appswitch.relay.dns.recording import DnsRecording
from appswitch.relay.dns.resolver_file import ResolverFile
from appswitch.relay.program import RelayProgram
from appswitch.table import names
from appswitch.table.store import Table
from appswitch.util.limits.bounded_dict import BoundedDict

#: Seconds without a query after which a lookup is over.
_LOOKUP_TIMEOUT = 1.0
#: The number of recent lookups. A further query of a forgotten one counts as a new lookup.
_MAX_LOOKUPS = 1024


@dataclass(slots=True)
class FaultedLookup:
    """One lookup of a name to which the faults `fault_ids` apply. `fault` is the one that has taken it, if any."""

    fault_ids: list[int]
    fault: InjectedFault | None
    last_query_at: float = 0.0
    #: The ID of each of its queries, by name and type.
    queries: dict[tuple[str, int], bytes] = field(default_factory=dict)

    def add(self, name: str, query_type: int, query_id: bytes, now: float) -> bool:
        """Add a query and return True, unless it begins a new lookup: it repeats a question under another ID."""
        if self.queries and now - self.last_query_at > _LOOKUP_TIMEOUT:
            return False
        self.last_query_at = now
        return self.queries.setdefault((name, query_type), query_id) == query_id


class LookupFaults:
    def __init__(
        self, table: Table, stats: Stats, dns_filter: DnsFilter, recording: DnsRecording, resolver_file: ResolverFile
    ) -> None:
        self._table = table
        self._stats = stats
        self._recording = recording
        self._filter = dns_filter
        self._resolver_file = resolver_file
        #: The last lookup, by program and name without a search domain.
        self._lookups = BoundedDict[tuple[int, str], FaultedLookup](_MAX_LOOKUPS)

    def lookup_of(self, query: ProgramQuery, asker: RelayProgram) -> FaultedLookup | None:
        """Return the query's lookup, or None if its name is denied or has no fault. A new lookup may be a hit."""
        in_force = [fault for fault in self._table.faults.in_force() if fault.effect == faults.DNS_FAIL]
        if not in_force or asker.identity is None:
            return None
        try:
            query_type = dns.question(query.message).qtype
        except dns.MalformedDns:
            return None
        name = query.name
        typed = self._without_search_domain(name)
        target = asker.aliases.get(typed, typed)
        programs = [match.name for match in names.matches(self._table, target, asker.identity, asker.container)]
        is_internal = bool(programs) or asker.has_engine_names
        outside_name = asker.outside_aliases.get(typed) or (typed if name.endswith(f".{DOMAIN}") else name)
        if not is_internal and self._filter.denial(asker, outside_name) is not None:
            return None
        meant = {name, typed, target, *programs}
        matching = [each for each in in_force if each.is_from(asker.id, asker.identity) and each.to.has_name(meant)]
        if not matching:
            return None
        asked = name, query_type, bytes(query.message[:2]), time.monotonic()
        lookup = self._lookups.get((asker.id, typed))
        if lookup is None or lookup.fault_ids != [fault.id for fault in matching] or not lookup.add(*asked):
            lookup = self._lookups[asker.id, typed] = self._begin(asker, typed, matching)
            lookup.add(*asked)
        return lookup

    def _begin(self, asker: RelayProgram, name: str, matching: list[InjectedFault]) -> FaultedLookup:
        if (fault := self._table.faults.take(each for each in matching if not each.is_spent)) is not None:
            self._stats.add("injected_faults")
            self._recording.record_failure(asker, name, fault.reason)
        return FaultedLookup([each.id for each in matching], fault)

    def _without_search_domain(self, name: str) -> str:
        for domain in (*MARKERS, DOMAIN, *self._resolver_file.search_domains()):
            if name.endswith(suffix := f".{domain.lower().rstrip('.')}"):
                return name.removesuffix(suffix)
        return name
