"""Records what DNS answers reveal: failed lookups, for `appswitch flows`, and the names of outside addresses."""

import math
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property, lru_cache
from ipaddress import ip_address

from appswitch.dns import message as dns
from appswitch.dns.addresses import name_text
from appswitch.dns.lookups import MAX_GROUPS, MAX_NAMES, Lookups
from appswitch.linux.events.timers import Timer, Timers
from appswitch.model.identity import DOMAIN
from appswitch.model.telemetry.flow import unresolved
from appswitch.relay.program import RelayProgram
from appswitch.table import names
from appswitch.table.store import Table
from appswitch.table.telemetry import dns_names
from appswitch.table.telemetry.flows import Recorder
from appswitch.util.limits.bounded_dict import BoundedDict
from appswitch.util.limits.log_limiter import LogLimiter
from appswitch.util.text.similar import similar_names

#: In INTERVAL seconds, a program gets at most one flow per name and MAX_FLOWS in total.
INTERVAL, MAX_FLOWS = 2.0, 10
#: How many names are compared with all known names per INTERVAL. Further flows get no "did you mean".
MAX_SEARCHES = 10
_SUFFIX = f".{DOMAIN}"
_ERRORS = {dns.NXDOMAIN: "name not found", dns.REFUSED: "name not resolved: the DNS query was refused"}
_OTHER_ERROR = "name not resolved: the DNS server failed or did not respond"
_ADDRESS_SIZES = {dns.A: 4, dns.AAAA: 16}


class DnsRecording:
    """Observes what programs (askers) get. Failed lookups have their own file, so they never displace denials."""

    def __init__(self, timers: Timers, table: Table) -> None:
        self._table = table
        self._lookups: Lookups[RelayProgram] = Lookups()
        self._denied_at = BoundedDict[tuple[int, str], float](MAX_GROUPS)  # by program and name
        #: The names that the kernel resolves and until when, by program, first label and version of the table.
        self._offloaded = BoundedDict[tuple[int, str, int], dict[str, float]](MAX_GROUPS)
        #: The `on_change` of `DnsNameWriter`. Set it before anything is recorded.
        self.on_name_change: Callable[[str, bytes], None] = lambda client, address: None
        self._timer, self._due = Timer(timers, self._report_failures), math.inf
        self._limiter_created_at = -math.inf
        self._limiter = LogLimiter(INTERVAL, MAX_FLOWS)
        self._similar: dict[str, list[str]] = {}
        self._similar_until = -math.inf

    @cached_property
    def flows(self) -> Recorder:
        return Recorder(self._table.directory)

    @cached_property
    def _addresses(self) -> dns_names.DnsNameWriter:
        return dns_names.DnsNameWriter(self._table.directory, self.on_name_change)

    def record_table_answer(self, asker: RelayProgram | None, query: bytes, answer: bytes) -> None:
        """Record an answer from the service table, if it is an error or may resolve a pending lookup."""
        if dns.rcode(answer) or self._lookups.groups:
            self.watch(asker, query, lambda _: None, outside=False)(answer)

    def record_addresses(self, asker: RelayProgram, query: bytes, answer: bytes) -> None:
        """Record that the addresses in an outside server's answer have the query's name from now on."""
        if (question := _question_of(query)) is not None and asker.identity is not None:
            for address in addresses_in(bytes(answer[2:])):
                self._addresses.add(asker.identity.label, address, question[0])

    def record_hosts_entries(self, program: RelayProgram) -> None:
        """Record the listed names that a container's engine has put in its /etc/hosts, because no query shows them."""
        if program.container is not None and program.identity is not None and program.restriction is not None:
            for name, address in reversed(program.container.extra_hosts):  # the first name of an address is shown
                if program.restriction.allowed.match_name(name):
                    self._addresses.add(program.identity.label, ip_address(address).packed, name)

    def record_failure(self, asker: RelayProgram, name: str, reason: str) -> None:
        """Record a lookup that is known to fail, whatever further queries it makes."""
        assert asker.identity is not None
        self.flows.add(unresolved(asker.identity.label, asker.id, name, reason))

    def note_denial(self, asker: RelayProgram, name: str) -> None:
        """Note a denied query. It has its own flow, so the rest of the resolver's search needs none."""
        self._denied_at[asker.id, name] = time.monotonic()

    def note_offloaded(self, asker: RelayProgram, query: bytes, version: int, expires_at: float) -> None:
        """Note that the kernel answers this query, so that a search which ends with it does not count as failed."""
        if (question := _question_of(query)) is not None:
            name, _ = question
            key = asker.id, name.partition(".")[0], version
            if len(known := self._still_offloaded(key)) < MAX_NAMES:
                self._offloaded[key] = known | {name: max(expires_at, known.get(name, 0.0))}

    def _still_offloaded(self, key: tuple[int, str, int]) -> dict[str, float]:
        now = time.monotonic()
        return {name: expires_at for name, expires_at in self._offloaded.get(key, {}).items() if expires_at > now}

    def forget_offloaded(self) -> None:
        self._offloaded.clear()

    def watch(
        self, asker: RelayProgram | None, query: bytes, deliver: Callable[[bytes], None], *, outside: bool = True
    ) -> Callable[[bytes], None]:
        """Wrap `deliver`, so that the answer is recorded. `outside` means that it comes from upstream."""
        question = _question_of(query)
        if question is None or asker is None or asker.identity is None:
            return deliver
        name, query_type = question
        group = self._lookups.on_query(asker, name, None if asker.container else _SUFFIX, time.monotonic())
        if self._offloaded:
            group.resolved.update(self._still_offloaded((asker.id, name.partition(".")[0], self._table.version())))

        def record(answer: bytes) -> None:
            if outside:  # first, because a flow gets the name that its address had before it
                self.record_addresses(asker, query, answer)
            deliver(answer)
            code = dns.rcode(answer)
            # Some servers fail all AAAA queries, even for names that they know.
            is_conclusive = query_type == dns.A or code in (dns.NOERROR, dns.NXDOMAIN)
            due = self._lookups.on_response(asker, name, group, code if is_conclusive else None, time.monotonic())
            self._wake_at(due)

        return record

    def _wake_at(self, due: float | None) -> None:
        """Bring the report timer forward to `due`, if that is earlier."""
        if due is not None and due < self._due:
            self._due = due
            self._timer.start(max(0.0, due - time.monotonic()))

    def _report_failures(self) -> None:
        now, self._due = time.monotonic(), math.inf
        failures = self._lookups.take_failures(now)
        self._wake_at(self._lookups.next_due())
        if now - self._limiter_created_at > 30 * INTERVAL:  # forget the programs that have ended
            self._limiter, self._limiter_created_at = LogLimiter(INTERVAL, MAX_FLOWS), now
        for asker, name, code in failures:
            assert asker.identity is not None
            if self._limiter.should_log(asker.id, name, now):
                stem = name.removesuffix(_SUFFIX)
                nearest = self._nearest(asker, stem, now)
                if not nearest and now - self._denied_at.get((asker.id, stem), -math.inf) < INTERVAL:
                    continue
                reason = _ERRORS.get(code, _OTHER_ERROR) + (f"; did you mean {nearest!r}?" if nearest else "")
                self.flows.add(unresolved(asker.identity.label, asker.id, name, reason))

    def _nearest(self, asker: RelayProgram, name: str, now: float) -> str | None:
        """Return the most similar name of a service that the asker may connect to, or None."""
        assert asker.identity is not None
        if now >= self._similar_until:
            self._similar, self._similar_until = {}, now + INTERVAL
        if name not in self._similar and len(self._similar) < MAX_SEARCHES:
            service_names = _known_names(self._table, self._table.version())
            self._similar[name] = similar_names(name, service_names, limit=8, cutoff=0.7)
        access = self._table.policy.access()
        client = access.party(asker.identity)
        for other in self._similar.get(name, ()):
            vip = names.vip_for(self._table, other, asker.identity, asker.container) if other != name else None
            rows = [row for row in self._table.under(vip) if not row.own_only] if vip else []
            if any(access.verdict(client, access.party(row), row.port, row.proto).allowed for row in rows):
                return other
        return None


@lru_cache(maxsize=1)
def _known_names(table: Table, version: int) -> list[str]:
    """Return the services' names, and their first labels, which scoped containers use within their project."""
    full = {row.name for row in table.all_services() if row.name}
    return sorted(full | {name.partition(".")[0] for name in full})


@lru_cache(maxsize=64)
def addresses_in(body: bytes) -> list[bytes]:
    """Return the addresses in a successful answer, given without its ID."""
    answer, addresses = bytes(2) + body, []
    if dns.rcode(answer) == dns.NOERROR:
        with suppress(dns.MalformedDns):
            _, _, _, answer_count, *_ = dns.HEADER.unpack_from(answer)
            for resource in dns.records(answer, dns.question(answer).end, answer_count):
                if _ADDRESS_SIZES.get(resource.rtype) == resource.end - resource.data:
                    addresses.append(answer[resource.data : resource.end])
    return addresses


def _question_of(query: bytes) -> tuple[str, int] | None:
    return _question(bytes(query[dns.HEADER.size :])) if len(query) <= dns.CLASSIC_UDP_SIZE else None


@lru_cache(maxsize=1024)
def _question(body: bytes) -> tuple[str, int] | None:
    """Return the name and type of a query, given without its header. Return None unless it asks for an address."""
    try:
        labels, query_type, _, _ = dns.question(bytes(dns.HEADER.size) + body)
    except dns.MalformedDns:
        return None
    if query_type not in _ADDRESS_SIZES or not labels:
        return None
    return name_text(labels), query_type
