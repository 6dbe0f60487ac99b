"""Decides which users and hosts may claim a name, an address or a tag, or be a gateway (docs/guides/policy.md#owners).

Anything that no [[owner]] entry covers is free. If several entries cover a claim, any of them may grant it. A user or
host that is unknown is never granted anything.

Any address in the range of the names might be that of a future name that matches a pattern such as `db*`. An unused
`--ip` in that range is therefore refused, unless the user owns all the policy's name patterns.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from copy import copy
from functools import cached_property
from ipaddress import IPv4Network, ip_address
from typing import Any, NamedTuple

from appswitch.model.address import unpack
from appswitch.model.apps.url_names import hyphenated, url_host, url_label
from appswitch.model.derived_names import source_name
from appswitch.model.identity import Tags
from appswitch.model.policy.groups import Verdict
from appswitch.model.policy.party import NO_UID, Party
from appswitch.model.policy.rules import Selector, glob_match, is_pattern
from appswitch.model.virtual_ip import DEFAULT_RANGE, derived_vip

_DEFAULT_NETWORK = IPv4Network(DEFAULT_RANGE)
#: The maximum number of characters of a value that a refusal quotes.
_MAX_QUOTED = 80

NamesInUse = Mapping[bytes, Sequence[str]]
"""Maps each address to the owned names that currently resolve to it."""


class Owner(NamedTuple):
    """One [[owner]] entry. It reserves `names`, `networks` and `tags` for the selector `by`, or for nobody if None."""

    names: tuple[str, ...]
    networks: tuple[tuple[bytes, bytes], ...]
    tags: Tags
    gateway: bool
    by: Selector | None
    line: int

    @classmethod
    def from_fields(cls, fields: Sequence[Any]) -> Owner:
        names, networks, tags, gateway, by, line = fields
        return cls(names, networks, tags, gateway, by and Selector(*by), line)

    def stored_fields(self) -> tuple[object, ...]:
        return self.names, self.networks, self.tags, self.gateway, self.by and self.by.stored_fields(), self.line

    def grants(self, party: Party, *, unknown: bool = False) -> bool:
        return self.by is not None and self.by.matches(party, unknown=unknown)


class Owners:
    """The [[owner]] entries of a policy. The object is false if there are none.

    `title` names the policy in messages, and `network` is the range from which names get their virtual IPs. The
    `*_refusal` methods return the denial of the first claim that the party's user and host may not make, or None.
    """

    def __init__(self, entries: Sequence[Owner] = (), title: str = "", network: IPv4Network = _DEFAULT_NETWORK) -> None:
        self.entries, self.title, self.network = tuple(entries), title, network
        self.names_in_use: NamesInUse = {}
        self._grants_unknown = False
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

    def with_names_in_use(self, names_in_use: NamesInUse) -> Owners:
        """Return a copy that also reserves the current addresses of owned names, which a pattern cannot predict."""
        other = copy(self)
        other.names_in_use = names_in_use
        return other

    def for_any_user(self) -> Owners:
        """Return a copy that refuses a party without a known user only if it would refuse every user of its host.

        The copy is for what is remembered of an absent host, whose users are unknown. It must not admit a program.
        """
        other = copy(self)
        other._grants_unknown = True
        return other

    def names_to_reserve(self, address: bytes, claims: Iterable[Party]) -> list[str]:
        """Return the owned names that reserve `address`, given the claims to it, earliest first.

        Only the first legitimate claimant counts. Otherwise two owners at one address would evict each other.
        """
        owned = [
            (claim.name, (claim.host, claim.uid))
            for claim in claims
            if claim.name and self._entries_for_name(claim.name) and self.with_names_in_use({}).refusal(claim) is None
        ]
        if not owned:
            return []
        _, first_claimant = owned[0]
        names = {name for name, claimant in owned if claimant == first_claimant}
        return sorted(names.difference(self._derived.get(address, ())))

    def refusal(self, party: Party, names: Iterable[str] = (), addresses: Iterable[bytes] = ()) -> Verdict | None:
        """Check the party's own names, addresses and tags, and the additional `names` and `addresses`."""
        if not self.entries or party.outside:
            return None
        all_addresses = filter(None, (party.address, party.source, *addresses))
        return (
            self.name_refusal(party, (*party.names, *names))
            or _first_denial(self._address_refusal(party, address) for address in all_addresses)
            or self.tag_refusal(party, party.tags)
        )

    def name_refusal(self, party: Party, names: Iterable[str | None]) -> Verdict | None:
        return _first_denial(
            self._check(party, f"the name {name[:_MAX_QUOTED]!r}", self._entries_for_name(name))
            for name in filter(None, names)
        )

    def url_refusal(self, party: Party, name: str) -> Verdict | None:
        """Check a name and its URL. An entry covers the URLs of all its names, so `*.shop` covers that of `a-shop`."""
        label = url_label(name)
        exact, patterns = self._labels
        covering = [
            *self._entries_for_name(name),
            *exact.get(label, ()),
            *(entry for pattern, entry in patterns if glob_match(label, pattern)),
        ]
        return self.name_refusal(party, [name]) or self._check(party, f"the URL http://{url_host(name)}", covering)

    @cached_property
    def _labels(self) -> tuple[dict[str, list[Owner]], list[tuple[str, Owner]]]:
        """The entries by the URL label of each exact name, and with the pattern of the labels of each pattern."""
        exact: dict[str, list[Owner]] = {}
        for name, entries in self._exact.items():
            exact.setdefault(url_label(name), []).extend(entries)
        return exact, [(hyphenated(pattern), entry) for pattern, entry in self._patterns]

    def tag_refusal(self, party: Party, tags: Iterable[tuple[str, str]]) -> Verdict | None:
        for key, value in tags:
            covering = [entry for pattern, entry in self._tags.get(key, ()) if glob_match(value, pattern)]
            if denial := self._check(party, f"the tag {f'{key}={value}'[:_MAX_QUOTED]!r}", covering):
                return denial
        return None

    def vacant_address_refusal(self, party: Party) -> Verdict | None:
        """Check an unused address that a party chooses. Any address in the range may belong to an owned pattern."""
        address = party.address
        if not address or ip_address(unpack(address)) not in self.network:
            return None
        if address in self._derived or (party.name and address == derived_vip(party.name, self.network)):
            return None
        subject = f"the address {unpack(address)} of the names' range {self.network}, where it may be that of a name"
        return _first_denial(
            self._check(party, f"{subject} {name!r}", self._entries_for_name(name)) for name, _ in self._patterns
        )

    def grants_name(self, party: Party, name: str) -> bool:
        """Return whether an entry gives a name to the party's user and host. A name without an entry is only free."""
        return any(entry.grants(party) for entry in self._entries_for_name(name))

    def grants_address(self, party: Party, address: bytes) -> bool:
        """Return the same for an address."""
        return any(first <= address <= last and entry.grants(party) for (first, last), entry in self._networks)

    def covers_address(self, address: bytes) -> bool:
        """Return whether an entry reserves this address itself. An owner's choice of `--ip` for a name does not."""
        return address in self._derived or any(first <= address <= last for (first, last), _ in self._networks)

    def gateway_refusal(self, host: str) -> str | None:
        """Return why this host may not be an ingress or egress gateway, or None if it may."""
        covering = [entry for entry in self.entries if entry.gateway]
        if not covering or any(entry.grants(Party(host=host)) for entry in covering):
            return None
        return f"host {host[:_MAX_QUOTED]} may not be a gateway, which {self._describe_reservation(covering)}"

    def user_names(self) -> Iterator[str]:
        """Return the user names in the entries, except patterns."""
        users = (user for entry in self.entries if entry.by for user in entry.by.users)
        return (user for user in users if isinstance(user, str) and not is_pattern(user))

    def _entries_for_name(self, name: str) -> list[Owner]:
        """Return the entries that cover a name. Unless it has its own, those of `web` cover `instances.web`."""
        name = name.lower()
        entries = self._entries_matching(name)
        return self._entries_matching(source) if not entries and (source := source_name(name)) else entries

    def _entries_matching(self, name: str) -> list[Owner]:
        return [*self._exact.get(name, ()), *(entry for pattern, entry in self._patterns if glob_match(name, pattern))]

    def _address_refusal(self, party: Party, address: bytes) -> Verdict | None:
        covering = [entry for (first, last), entry in self._networks if first <= address <= last]
        names = (*self._derived.get(address, ()), *self.names_in_use.get(address, ()))
        if not (covering or names):
            return None
        subject = f"the address {unpack(address)}"
        return self._check(party, subject, covering) or _first_denial(
            self._check(party, f"{subject} of the name {name!r}", self._entries_for_name(name)) for name in names
        )

    def _check(self, party: Party, subject: str, covering: Sequence[Owner]) -> Verdict | None:
        """Return a denial unless `covering` is empty or one of its entries grants the claim to the party."""
        if not covering or any(entry.grants(party, unknown=self._grants_unknown) for entry in covering):
            return None
        user = party.user or (None if party.uid == NO_UID else party.uid)
        who = "an unknown user" if user is None else f"user {str(user)[:_MAX_QUOTED]}"
        where = f"host {party.host[:_MAX_QUOTED]}" if party.host else "an unknown host"
        text = f"{who} on {where} may not claim {subject}, which {self._describe_reservation(covering)}"
        return Verdict(False, text, line=covering[0].line)

    def _describe_reservation(self, covering: Sequence[Owner]) -> str:
        by = covering[0].by
        parts = () if by is None else (("user", by.users), ("host", by.hosts))
        grantees = " on ".join(
            f"{key} {' or '.join(map(str, values))[:_MAX_QUOTED]}" for key, values in parts if values
        )
        others = " (other entries name other owners)" if len({entry.by for entry in covering}) > 1 else ""
        return f"line {covering[0].line} of {self.title} reserves for {grantees or 'nobody'}{others}"


NO_OWNERS = Owners()


def _first_denial(denials: Iterable[Verdict | None]) -> Verdict | None:
    return next(filter(None, denials), None)
