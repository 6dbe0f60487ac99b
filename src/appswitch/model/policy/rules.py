"""The rules of a policy, and whom their selectors match. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from fnmatch import fnmatchcase
from typing import NamedTuple, TypeVar

from appswitch.model.identity import Tags
from appswitch.model.policy.party import Party

ALLOW, DENY, AUDIT = "allow", "deny", "audit"
T = TypeVar("T")


class Selector(NamedTuple):
    """Each field that is given must hold: by all of `tags`, and by one value of any other field.

    Names, hosts, names of users and values of tags are patterns with * and ?. `networks`: first and last addresses.
    """

    names: tuple[str, ...] = ()
    networks: tuple[tuple[bytes, bytes], ...] = ()
    tags: Tags = ()
    users: tuple[str | int, ...] = ()
    hosts: tuple[str, ...] = ()
    outside: bool | None = None

    def matches(self, party: Party, *, unknown: bool) -> bool:
        """`unknown`: whether an attribute that is not known counts as a match."""
        if self == EVERYBODY:
            return True
        if party.outside != bool(self.outside):
            return False

        def text(pattern: str, value: str | None) -> bool:
            return unknown if value is None else bool(value) and like(value, pattern)

        def user(wanted: str | int) -> bool:
            if isinstance(wanted, str):
                return text(wanted, party.user)
            return unknown if party.uid is None else wanted == party.uid

        address = party.address
        return (
            _one(self.names, lambda pattern: any(text(pattern, name) for name in party.names))
            and _one(self.networks, lambda span: unknown if address is None else span[0] <= address <= span[1])
            and all(any(key == its and like(value, pattern) for its, value in party.tags) for key, pattern in self.tags)
            and _one(self.users, user)
            and _one(self.hosts, lambda pattern: text(pattern, party.host and party.host.lower()))
        )


EVERYBODY = Selector()


class Rule(NamedTuple):
    """`ports`: first and last ones; none: all. `protocol` 0: both. `line`: where it begins in its document."""

    client: Selector
    server: Selector
    ports: tuple[tuple[int, int], ...]
    protocol: int
    action: str
    line: int
    name: str = ""

    def matches(self, client: Party, server: Party, port: int, protocol: int) -> bool:
        """An attribute that is not known matches every rule that denies, and no other."""
        unknown = self.action == DENY
        return (
            self.protocol in (0, protocol)
            and _one(self.ports, lambda span: span[0] <= port <= span[1])
            and self.client.matches(client, unknown=unknown)
            and self.server.matches(server, unknown=unknown)
        )


def is_pattern(text: str) -> bool:
    return "*" in text or "?" in text


def like(text: str, pattern: str) -> bool:
    """* stands for any characters, ? for one."""
    return fnmatchcase(text, pattern.replace("[", "[[]")) if is_pattern(pattern) else text == pattern


def _one(values: Iterable[T], holds: Callable[[T], bool]) -> bool:
    return not values or any(map(holds, values))
