"""The rules of a policy, and how their selectors match a client or a server."""

from collections.abc import Callable, Iterable
from fnmatch import fnmatchcase
from typing import NamedTuple

from appswitch.model import domains
from appswitch.model.identity import Tags
from appswitch.model.policy.party import Party

ALLOW, DENY, AUDIT = "allow", "deny", "audit"


class Selector(NamedTuple):
    """The `from` or `to` of a rule. Every given field must match: all of `tags`, and any one value of the others.

    Names, hosts, user names and tag values are patterns with * and ?. `networks` has (first, last) address pairs.
    `domains` has patterns of `model.domains`, and implies `outside`.
    """

    names: tuple[str, ...] = ()
    networks: tuple[tuple[bytes, bytes], ...] = ()
    tags: Tags = ()
    users: tuple[str | int, ...] = ()
    hosts: tuple[str, ...] = ()
    outside: bool | None = None
    domains: tuple[str, ...] = ()

    def matches(self, party: Party, *, unknown: bool) -> bool:
        """Return whether the party is selected. `unknown` is the result for an attribute that is not known."""
        if self == EVERYBODY:
            return True
        if party.outside != bool(self.outside):
            return False

        def text(pattern: str, value: str | None) -> bool:
            return unknown if value is None else bool(value) and glob_match(value, pattern)

        def user_matches(wanted: str | int) -> bool:
            if isinstance(wanted, str):
                return text(wanted, party.user)
            return unknown if party.uid is None else wanted == party.uid

        address = party.address
        return (
            _any_or_empty(self.names, lambda pattern: any(text(pattern, name) for name in party.names))
            and _any_or_empty(self.networks, lambda span: unknown if address is None else span[0] <= address <= span[1])
            and all(
                any(key == party_key and glob_match(value, pattern) for party_key, value in party.tags)
                for key, pattern in self.tags
            )
            and _any_or_empty(self.users, user_matches)
            and _any_or_empty(self.hosts, lambda pattern: text(pattern, party.host and party.host.lower()))
            and _any_or_empty(self.domains, lambda pattern: _has_domain(party, pattern, denying=unknown))
        )

    def stored_fields(self) -> tuple[object, ...]:
        """Return the fields to store. Empty `domains` are left out."""
        return self[:] if self.domains else self[:-1]


def _has_domain(party: Party, pattern: str, *, denying: bool) -> bool:
    """Return whether one of the party's names matches. A deny rule covers any address that the name has."""
    if not any(domains.matches(pattern, name) for name in party.domains):
        return False
    address, exact = party.address or b"", not pattern.startswith(domains.WILDCARD)
    has_address = len(address) == 16  # a side of a test may have none
    return denying or not has_address or domains.may_stand_for(address, exact=exact)


EVERYBODY = Selector()


class Rule(NamedTuple):
    """One [[rule]], starting at `line`. `ports` has (first, last) pairs, or none for all. `protocol` 0 is any."""

    client: Selector
    server: Selector
    ports: tuple[tuple[int, int], ...]
    protocol: int
    action: str
    line: int
    name: str = ""

    @property
    def selects_outside(self) -> bool:
        """Whether it can apply to a server outside AppSwitch."""
        return self.server == EVERYBODY or bool(self.server.outside)

    def matches(self, client: Party, server: Party, port: int, protocol: int) -> bool:
        """Return whether the rule applies to a connection. An unknown attribute matches only in deny rules."""
        unknown = self.action == DENY
        return (
            self.protocol in (0, protocol)
            and _any_or_empty(self.ports, lambda span: span[0] <= port <= span[1])
            and self.client.matches(client, unknown=unknown)
            and self.server.matches(server, unknown=unknown)
        )


def is_pattern(text: str) -> bool:
    return "*" in text or "?" in text


def glob_match(text: str, pattern: str) -> bool:
    """Return whether `text` matches a pattern in which * stands for any characters and ? for one."""
    return fnmatchcase(text, pattern.replace("[", "[[]")) if is_pattern(pattern) else text == pattern


def _any_or_empty[T](values: Iterable[T], predicate: Callable[[T], bool]) -> bool:
    return not values or any(map(predicate, values))
