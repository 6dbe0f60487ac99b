"""Owners: which users and hosts may claim a name, an address or a tag, or be a gateway (docs/owners.md). Pure.

What no entry covers is free. Of the entries that cover a claim, any may grant it. An unknown attribute never grants.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from copy import copy
from ipaddress import IPv4Network, ip_address
from typing import Any, NamedTuple

from appswitch.model.address import unpack
from appswitch.model.identity import Tags
from appswitch.model.policy.groups import Verdict
from appswitch.model.policy.party import Party
from appswitch.model.policy.rules import Selector, is_pattern, like
from appswitch.model.virtual_ip import DEFAULT_RANGE, derived_vip

_RANGE = IPv4Network(DEFAULT_RANGE)
#: Characters of a value that a refusal quotes.
_MAX_SHOWN = 80

Held = Mapping[bytes, Sequence[str]]
"""By address, the owned names that lead there now."""


class Owner(NamedTuple):
    """One [[owner]]. It covers each of its `names`, `networks` and `tags`. `by` None: it grants them to nobody."""

    names: tuple[str, ...]
    networks: tuple[tuple[bytes, bytes], ...]
    tags: Tags
    gateway: bool
    by: Selector | None
    line: int

    @classmethod
    def of(cls, fields: Sequence[Any]) -> Owner:
        """From nested tuples."""
        names, networks, tags, gateway, by, line = fields
        return cls(names, networks, tags, gateway, by and Selector(*by), line)

    def grants(self, party: Party) -> bool:
        return self.by is not None and self.by.matches(party, unknown=False)


class Owners:
    """A policy's entries; false if it has none. `title` names the policy. Names have their addresses in `network`.

    Each `…_refusal` returns the denial of the first claim that the party's user and host may not make, or None.
    """

    def __init__(self, entries: Sequence[Owner] = (), title: str = "", network: IPv4Network = _RANGE) -> None:
        self.entries, self.title, self.network = tuple(entries), title, network
        self.held: Held = {}
        self._exact: dict[str, list[Owner]] = {}
        self._patterns: list[tuple[str, Owner]] = []
        self._tags: dict[str, list[tuple[str, Owner]]] = {}
        self._networks = [(span, entry) for entry in entries for span in entry.networks]
        for entry in entries:
            for name in entry.names:
                if is_pattern(name):
                    self._patterns.append((name, entry))
                else:
                    self._exact.setdefault(name, []).append(entry)
            for key, pattern in entry.tags:
                self._tags.setdefault(key, []).append((pattern, entry))
        self._derived: dict[bytes, list[str]] = {}
        for name in self._exact:
            self._derived.setdefault(derived_vip(name, network), []).append(name)

    def __bool__(self) -> bool:
        return bool(self.entries)

    def with_held(self, held: Held) -> Owners:
        """The same entries. A name also covers the address that it has now, which a pattern cannot foretell."""
        other = copy(self)
        other.held = held
        return other

    def names_to_hold(self, address: bytes, claims: Iterable[Party]) -> list[str]:
        """The value of `Held` for an address. `claims`: those to it, the earliest first.

        Only the first rightful claimant counts. Otherwise two owners at one address would evict each other.
        """
        owned = [
            (claim.name, (claim.host, claim.uid))
            for claim in claims
            if claim.name and self._of_name(claim.name) and self.with_held({}).refusal(claim) is None
        ]
        names = {name for name, claimant in owned if claimant == owned[0][1]}
        return sorted(names.difference(self._derived.get(address, ())))

    def refusal(self, party: Party, names: Iterable[str] = (), addresses: Iterable[bytes] = ()) -> Verdict | None:
        """Of all that the party claims, and of further names and addresses that it answers to."""
        if not self.entries or party.outside:
            return None
        return _first(
            self.name_refusal(party, (*party.names, *names)),
            *(self._address_refusal(party, each) for each in (party.address, party.source, *addresses) if each),
            self.tag_refusal(party, party.tags),
        )

    def name_refusal(self, party: Party, names: Iterable[str | None]) -> Verdict | None:
        return _first(
            *(self._check(party, f"the name {name[:_MAX_SHOWN]!r}", self._of_name(name)) for name in names if name)
        )

    def tag_refusal(self, party: Party, tags: Iterable[tuple[str, str]]) -> Verdict | None:
        for key, value in tags:
            covering = [entry for pattern, entry in self._tags.get(key, ()) if like(value, pattern)]
            if denial := self._check(party, f"the tag {f'{key}={value}'[:_MAX_SHOWN]!r}", covering):
                return denial
        return None

    def vacant_address_refusal(self, party: Party) -> Verdict | None:
        """For a party that chooses an address which no program has. Any in the range may belong to a pattern's name."""
        address = party.address
        if not address or ip_address(unpack(address)) not in self.network:
            return None
        if address in self._derived or (party.name and address == derived_vip(party.name, self.network)):
            return None
        what = f"the address {unpack(address)} of the names' range {self.network}, where it may be that of a name"
        return _first(*(self._check(party, f"{what} {name!r}", self._of_name(name)) for name, _ in self._patterns))

    def gateway_refusal(self, host: str) -> str | None:
        """Why this host may not be an ingress or egress gateway, with the line; None if it may."""
        covering = [entry for entry in self.entries if entry.gateway]
        if not covering or any(entry.grants(Party(host=host)) for entry in covering):
            return None
        return f"host {host[:_MAX_SHOWN]} may not be a gateway, which {self._reserves(covering)}"

    def user_names(self) -> Iterator[str]:
        """The users that entries name without a pattern."""
        users = (user for entry in self.entries if entry.by for user in entry.by.users)
        return (user for user in users if isinstance(user, str) and not is_pattern(user))

    def _of_name(self, name: str) -> list[Owner]:
        name = name.lower()
        return [*self._exact.get(name, ()), *(entry for pattern, entry in self._patterns if like(name, pattern))]

    def _address_refusal(self, party: Party, address: bytes) -> Verdict | None:
        covering = [entry for (first, last), entry in self._networks if first <= address <= last]
        names = (*self._derived.get(address, ()), *self.held.get(address, ()))
        if not (covering or names):
            return None
        what = f"the address {unpack(address)}"
        return _first(
            self._check(party, what, covering),
            *(self._check(party, f"{what} of the name {name!r}", self._of_name(name)) for name in names),
        )

    def _check(self, party: Party, what: str, covering: Sequence[Owner]) -> Verdict | None:
        if not covering or any(entry.grants(party) for entry in covering):
            return None
        user = party.user or (None if party.uid == -1 else party.uid)  # -1: a test that states none
        who = "an unknown user" if user is None else f"user {str(user)[:_MAX_SHOWN]}"
        where = f"host {party.host[:_MAX_SHOWN]}" if party.host else "an unknown host"
        text = f"{who} on {where} may not claim {what}, which {self._reserves(covering)}"
        return Verdict(False, text, line=covering[0].line)

    def _reserves(self, covering: Sequence[Owner]) -> str:
        by = covering[0].by
        parts = () if by is None else (("user", by.users), ("host", by.hosts))
        whom = " on ".join(f"{key} {' or '.join(map(str, values))[:_MAX_SHOWN]}" for key, values in parts if values)
        others = " (other entries name other owners)" if len({entry.by for entry in covering}) > 1 else ""
        return f"line {covering[0].line} of {self.title} reserves for {whom or 'nobody'}{others}"


NO_OWNERS = Owners()


def _first(*denials: Verdict | None) -> Verdict | None:
    return next(filter(None, denials), None)
