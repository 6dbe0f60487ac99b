"""Keeps DNS queries for names that a program may not reach on this host, and records them among the denials.

A program's allow list decides that. With `up --dns-forward allowed`, so do its `--egress deny` and the policy.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence

from appswitch.model import domains
from appswitch.model.policy import by_name
from appswitch.model.routing import granting
from appswitch.model.routing.route import EGRESS_DENIED
from appswitch.relay.log_limiter import LogLimiter
from appswitch.relay.program import RelayProgram
from appswitch.table.outcomes import Outcomes
from appswitch.table.store import Table

#: In _INTERVAL seconds, a program gets at most one denial for each name, and _MAX_DENIALS in total.
_INTERVAL, _MAX_DENIALS = 1.0, 200
_BY_POLICY = "the policy allows no connection to this name, and the switch has --dns-forward allowed"
_BY_EGRESS = f"{EGRESS_DENIED.rule}, and the switch has --dns-forward allowed"


class DnsFilter:
    """With `is_strict`, programs without a list are filtered too. `search_domains` returns those of the host."""

    def __init__(
        self, table: Table, outcomes: Outcomes, search_domains: Callable[[], Sequence[str]], *, is_strict: bool
    ) -> None:
        self._table, self._outcomes, self._search_domains, self._is_strict = table, outcomes, search_domains, is_strict
        self._limiter = LogLimiter(_INTERVAL, _MAX_DENIALS)
        self.forget = self._limiter.forget

    def applies_to(self, program: int) -> bool:
        """Return whether the queries of a program that is not attached yet may need filtering."""
        return self._is_strict or has_allow_list(self._table, program)

    def denial(self, asker: RelayProgram, name: str) -> str | None:
        """Return why a query must not leave the host, or None if it may."""
        if asker.is_confined and not _is_listed(asker, name):
            return _list_rule(name)
        if not self._is_strict or asker.identity is None:
            return None
        if asker.egress == "deny":
            return _BY_EGRESS
        access = self._table.policy.access()
        return None if by_name.may_resolve(access, access.party(asker.identity), name) else _BY_POLICY

    def record_denial(self, asker: RelayProgram, name: str, rule: str) -> None:
        if asker.identity is not None and self._is_worth_recording(asker, name):
            self._outcomes.denied_lookup(asker.identity, asker.id, name or ".", rule)

    def audit(self, asker: RelayProgram, name: str) -> None:
        """Record a lookup that an audited program's list would have denied."""
        is_unlisted = asker.restriction is not None and not _is_listed(asker, name)
        if is_unlisted and asker.identity is not None and self._limiter.should_log(asker.id, name, time.monotonic()):
            self._outcomes.denied_lookup(asker.identity, asker.id, name or ".", _list_rule(name), audit=True)

    def _is_worth_recording(self, asker: RelayProgram, name: str) -> bool:
        """Return False for a repeat, and for a resolver's attempt to append a search domain to a qualified name."""
        now = time.monotonic()
        for domain in self._search_domains():
            stem = name.removesuffix(f".{domain.lower().rstrip('.')}")
            if stem != name and (self.denial(asker, stem) is None or self._limiter.has_logged(asker.id, stem, now)):
                return False
        return self._limiter.should_log(asker.id, name, now)


def has_allow_list(table: Table, program: int) -> bool:
    return "egress_allow" in (table.program(program) or {}).get("options", {})


def _is_listed(asker: RelayProgram, name: str) -> bool:
    return asker.restriction is not None and bool(asker.restriction.allowed.match_name(name))


def _list_rule(name: str) -> str:
    return granting.denial_rule(name) if domains.is_name(name) else granting.NOT_LISTED
