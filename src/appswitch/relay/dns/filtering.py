"""Keeps DNS queries for names that a program may not reach on this host, and records them among the denials.

A program's allow list decides that. So do its `--egress deny` and the policy, as far as `up --dns-forward` says.

One failed lookup is one denial, although a resolver's search sends several queries. A pod that looks up `example.com`
first asks for `example.com.NAMESPACE.svc.cluster.local`, and then appends each other search domain. A program may exit
at any answer, so a container's search is judged at its first step, and the other steps are ignored.
"""

import time
from collections.abc import Callable, Sequence
from functools import partial

from appswitch.model import domains
from appswitch.model.address import pack
from appswitch.model.apps import app_tags
from appswitch.model.containers import engine_dns
from appswitch.model.containers.container import Container
from appswitch.model.identity import Identity
from appswitch.model.options import dns_forward, proxy_warnings
from appswitch.model.options.allow_list import NameMatch
from appswitch.model.policy import by_name
from appswitch.model.routing import granting
from appswitch.model.routing.route import EGRESS_DENIED
from appswitch.relay.program import RelayProgram
from appswitch.table.store import Table
from appswitch.table.telemetry.outcomes import Outcomes
from appswitch.util.limits.bounded_dict import BoundedDict
from appswitch.util.limits.log_limiter import LogLimiter

#: In _INTERVAL seconds, a program gets at most one denial for each name, and _MAX_DENIALS in total.
_INTERVAL, _MAX_DENIALS = 1.0, 200
_BY_POLICY = "the policy allows no connection to this name, and the switch has --dns-forward allowed"
_BY_EGRESS = f"{EGRESS_DENIED.rule}, and the switch has --dns-forward allowed"
_NO_OUTSIDE = "the policy lets this program reach no outside address"

#: The seconds within which queries count as steps of one search.
_SEARCH_TIME = 10.0
#: The number of recent searches. A further query of a forgotten one counts as a new lookup.
_MAX_SEARCHES = 4096


class DnsFilter:
    """`setting` is that of `up --dns-forward`. `search_domains` returns those of the host."""

    def __init__(
        self, table: Table, outcomes: Outcomes, search_domains: Callable[[], Sequence[str]], setting: str
    ) -> None:
        self._table, self._outcomes, self._search_domains, self._setting = table, outcomes, search_domains, setting
        self._limiter = LogLimiter(_INTERVAL, _MAX_DENIALS)
        #: The recent listed names that do not exist, and the recent denied names. Resolvers try a name with and without
        #: a search domain in either order, depending on `ndots`.
        self._missing, self._denied = LogLimiter(_SEARCH_TIME, _MAX_DENIALS), LogLimiter(_SEARCH_TIME, _MAX_DENIALS)
        self._searches = EngineSearches()
        self._exemptions: list[Callable[[RelayProgram, str], bool]] = []

    def exempt(self, resolves: Callable[[RelayProgram, str], bool]) -> None:
        """Add a test for valid names that resolve on this host without an entry. Their lookups are no denials."""
        self._exemptions.append(resolves)

    def applies_to(self, program: int) -> bool:
        """Return whether the queries of a program that is not attached yet may need filtering."""
        if self._setting == dns_forward.ALLOWED or has_allow_list(self._table, program):
            return True
        if self._setting == dns_forward.ALL or (record := self._table.program(program)) is None:
            return False
        identity = Identity(record["name"], pack(record["vip"]), app_tags.pairs(record["tags"]), record["uid"])
        return record["options"].get("egress") == "deny" or not self._may_reach_outside(identity)

    def denial(self, asker: RelayProgram, name: str) -> str | None:
        """Return why a query must not leave the host, or None if it may."""
        if asker.enforces_allow_list and not is_listed(asker, name):
            return _list_rule(asker, name)
        if self._setting == dns_forward.ALL or asker.identity is None:
            return None
        if self._setting == dns_forward.AUTO:
            return self._denial_of_all_names(asker, asker.identity, name)
        if asker.egress == "deny":
            return _BY_EGRESS
        access = self._table.policy.access()
        return None if by_name.may_resolve(access, access.party(asker.identity), name) else _BY_POLICY

    def _denial_of_all_names(self, asker: RelayProgram, identity: Identity, name: str) -> str | None:
        """Deny an outside name to a program that may reach no outside address, and say what would allow it."""
        is_closed = asker.egress == "deny" and not engine_dns.is_on_internal_networks(asker.container)
        if (not is_closed and self._may_reach_outside(identity)) or engine_dns.is_in_cluster(asker.container, name):
            return None
        if is_closed:
            remedy = f"--egress-allow {name}" if domains.is_name(name) else "--egress allow"
            return f"{EGRESS_DENIED.rule}: to allow the name, use {remedy} instead"
        rule = by_name.rule_for(self._table.policy.access().party(identity), name)
        return f"{_NO_OUTSIDE}: to allow the name, add the rule {rule}"

    def _may_reach_outside(self, identity: Identity) -> bool:
        access = self._table.policy.access()
        return access.policy is None or by_name.may_reach_outside(access, access.party(identity))

    def record_denial(self, asker: RelayProgram, name: str, rule: str) -> None:
        """Record a denied lookup, unless it is only a step of a resolver's search for another name."""
        now, suffixes = time.monotonic(), self._suffixes(asker)
        if asker.container is not None and engine_dns.short_names(asker.container, name):
            is_allowed = partial(self._is_allowed, asker)
            if denied := self._searches.denied_name(asker.id, asker.container, name, now, is_allowed):
                self._record(asker, denied, self.denial(asker, denied) or rule)
            return
        if "." not in name and any(self._denied.has_logged(asker.id, name + suffix, now) for suffix in suffixes):
            return
        if "." not in name and any(_is_listed_exactly(asker, name + suffix) for suffix in suffixes):
            return  # with ndots:0, as under Docker, the search domains come next
        for stem in (name.removesuffix(suffix) for suffix in suffixes if name.endswith(suffix)):
            if self._denied.has_logged(asker.id, stem, now):
                return
            if stem in asker.outside_aliases or self._is_exempt(asker, stem):
                return
            if self.denial(asker, stem) is None:
                if not _is_listed_exactly(asker, stem) or is_listed(asker, name):
                    return
                if "." in stem and not self._missing.has_logged(asker.id, stem, now):
                    self._denied.should_log(asker.id, name, now)
                    return
                rule = _short_name_rule(stem, name)
            elif self._searches.is_running(asker.id, stem, now):
                return
        self._record(asker, name, rule)

    def on_missing(self, asker: RelayProgram, name: str) -> None:
        """Note that a name does not exist. If it is listed, the program may have needed it with a search domain."""
        now = time.monotonic()
        if asker.container is not None:
            self._searches.note(asker.id, asker.container, name, now)
        if asker.enforces_allow_list and _is_listed_exactly(asker, name):
            self._missing.should_log(asker.id, name, now)
            for full_name in (name + suffix for suffix in self._suffixes(asker)):
                if self._denied.has_logged(asker.id, full_name, now):
                    self._record(asker, full_name, _short_name_rule(name, full_name))

    def audit(self, asker: RelayProgram, name: str) -> None:
        """Record a lookup that an audited program's list would have denied."""
        is_unlisted = asker.restriction is not None and not (is_listed(asker, name) or self._is_exempt(asker, name))
        if is_unlisted and asker.identity is not None and self._limiter.should_log(asker.id, name, time.monotonic()):
            self._outcomes.denied_lookup(asker.identity, asker.id, name or ".", _list_rule(asker, name), audit=True)

    def forget(self, program: int) -> None:
        for limiter in (self._limiter, self._missing, self._denied):
            limiter.forget(program)

    def _record(self, asker: RelayProgram, name: str, rule: str) -> None:
        now = time.monotonic()
        self._denied.should_log(asker.id, name, now)
        if asker.identity is not None and self._limiter.should_log(asker.id, name, now):
            self._outcomes.denied_lookup(asker.identity, asker.id, name or ".", rule)

    def _is_exempt(self, asker: RelayProgram, name: str) -> bool:
        return domains.is_name(name) and any(resolves(asker, name) for resolves in self._exemptions)

    def _is_allowed(self, asker: RelayProgram, name: str) -> bool:
        return self.denial(asker, name) is None or self._is_exempt(asker, name)

    def _suffixes(self, asker: RelayProgram) -> list[str]:
        search = (asker.container.search_domains if asker.container else ()) or self._search_domains()
        return [f".{domain.lower().rstrip('.')}" for domain in search]


def has_allow_list(table: Table, program: int) -> bool:
    return "egress_allow" in (table.program(program) or {}).get("options", {})


def is_listed(asker: RelayProgram, name: str) -> bool:
    """Return whether the program has an allow list that lets it look up a name."""
    return asker.restriction is not None and bool(granting.match(asker.restriction.allowed, name, asker.container))


def _is_listed_exactly(asker: RelayProgram, name: str) -> bool:
    return asker.restriction is not None and asker.restriction.allowed.match_name(name) is NameMatch.EXACT


def _short_name_rule(stem: str, name: str) -> str:
    return granting.denial_rule(name, f"{granting.NOT_LISTED}, which adds no search domain to {stem}")


def _list_rule(asker: RelayProgram, name: str) -> str:
    if advice := proxy_warnings.for_name(asker.proxies, name):
        return f"{granting.NOT_LISTED}: {advice}"
    return granting.denial_rule(name) if domains.is_name(name) else granting.NOT_LISTED


class EngineSearches:
    """Recognizes a container's search through its engine's domains."""

    def __init__(self) -> None:
        #: When each program last began to search for a name.
        self._began_at = BoundedDict[tuple[int, str], float](_MAX_SEARCHES)

    def note(self, program: int, container: Container, name: str, now: float) -> None:
        """Note a query that has failed, after which the resolver may try the next search domain."""
        if (wanted := _wanted_at_first_step(container, name)) is not None:
            self._began_at[program, wanted] = now

    def is_running(self, program: int, wanted: str, now: float) -> bool:
        """Return whether the program has just begun to search for a name."""
        began_at = self._began_at.get((program, wanted))
        return began_at is not None and now - began_at < _SEARCH_TIME

    def denied_name(
        self, program: int, container: Container, name: str, now: float, is_allowed: Callable[[str], bool]
    ) -> str | None:
        """Return the name to report for a denied query below an engine domain, or None if it is no true denial."""
        self.note(program, container, name, now)
        if self.is_running(program, name, now):  # the program has asked for exactly this name
            return name
        if (wanted := _wanted_at_first_step(container, name)) is None:
            is_later_step = any(self.is_running(program, each, now) for each in engine_dns.short_names(container, name))
            return None if is_later_step else name
        if any(map(is_allowed, (wanted, *(f"{wanted}.{domain}" for domain in container.search_domains)))):
            return None
        # A name with a dot may be an outside one. As an entry, it covers the engine's domains too.
        return wanted if "." in wanted else name


def _wanted_at_first_step(container: Container, name: str) -> str | None:
    """Return the name that a search is for, if it would begin with this query."""
    suffixes = [f".{domain}" for domain in container.engine_domains[:1]]
    return next((name.removesuffix(suffix) for suffix in suffixes if name.endswith(suffix)), None)
