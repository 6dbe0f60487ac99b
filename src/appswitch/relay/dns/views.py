"""Shows the service table's names as one program sees them: with its scope, its `--wait-for` names and its aliases."""

import logging
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from appswitch.dns.answers import Decision, NameDirectory, WithAliases, WithExpectedNames
from appswitch.model.address import ANY, pack, unpack
from appswitch.model.holds import Hold
from appswitch.model.identity import Identity, vip_behind
from appswitch.relay.program import RelayProgram
from appswitch.table import held_names, instances, names
from appswitch.table.cluster import reserved_names
from appswitch.table.store import Table
from appswitch.util.limits.log_limiter import LogLimiter

log = logging.getLogger("appswitch.relay")

_UNKNOWN_ASKER = Identity(None, ANY, (), 0, named=False)
#: The limit on names that a view remembers as unknown. At the limit, it forgets them all.
_MAX_UNKNOWN = 64


class NameViews:
    """`decide` is `dns.answers.decide`, bound to the switch's settings. The `asker` is the program that queries."""

    def __init__(self, directory: NameDirectory, table: Table, decide: Callable[..., Decision]) -> None:
        self._directory = directory
        self._table = table
        self._decide = decide
        self._log_limiter = LogLimiter()
        #: The last asker's view, and the asker, its identity and the table's version for which that is valid.
        self._last_view = directory
        #: The asker, its identity and the table's version for which `_last_view` was made.
        self._last_state: tuple[RelayProgram, Identity, int] | None = None

    def decide(self, message: bytes, asker: RelayProgram | None, over_tcp: bool) -> Decision:
        """Return what the table says to the asker's query."""
        return self._decide(message, self._full_view(asker), over_tcp=over_tcp)

    def forget(self) -> None:
        """Drop the reference to the last asker. Call this when a program has ended."""
        self._last_view = self._directory
        self._last_state = None

    def decide_among(
        self, includes: Callable[[str], bool], message: bytes, asker: RelayProgram, over_tcp: bool
    ) -> Decision:
        """Return what the table would say if it had no reserved names, and only those that `includes` accepts."""
        view = self._view(asker, lambda program, name: self._find(program, name) if includes(name) else None)
        return self._decide(message, view, over_tcp=over_tcp)

    def _full_view(self, asker: RelayProgram | None) -> NameDirectory:
        """Return the view with the reserved names. It is kept, because one lookup asks about a name several times."""
        if asker is None or asker.identity is None:
            return self._view(asker, self._find, with_reserved=True)
        if (state := (asker, asker.identity, self._table.version())) != self._last_state:
            self._last_view = self._view(asker, self._find, with_reserved=True)
            self._last_state = state
        return self._last_view

    def _view(
        self,
        asker: RelayProgram | None,
        find: Callable[[RelayProgram, str], names.Match | None],
        *,
        with_reserved: bool = False,
    ) -> NameDirectory:
        """Return the directory as the asker sees it, with its scope, its `--wait-for` names and its aliases."""
        view = self._directory
        if asker is not None and asker.identity is not None:
            view = _ScopedDirectory(view, self._table, partial(find, asker), asker.identity.uid)
        if asker is not None and asker.expected_names:
            view = WithExpectedNames(view, asker.expected_names)
        if with_reserved:
            view = _WithReservedNames(view, self._table, asker)
        return WithAliases(view, asker.aliases) if asker is not None and asker.aliases else view

    def _find(self, asker: RelayProgram, name: str) -> names.Match | None:
        """Return what the name means to the asker, or None if it is unknown or ambiguous."""
        assert asker.identity is not None
        matches = names.matches(self._table, name, asker.identity, asker.container)
        if len(matches) > 1 and self._log_limiter.should_log(0, name, time.monotonic()):
            choices = ", ".join(each.name for each in matches)
            log.warning("%s asked for the name %r, which is ambiguous: use one of %s", asker.name, name, choices)
        return matches[0] if len(matches) == 1 else None


@dataclass(frozen=True, slots=True)
class _ScopedDirectory:
    """One program's view of the DNS directory: `find` resolves a name in that program's scope."""

    directory: NameDirectory
    table: Table
    find: Callable[[str], names.Match | None]
    uid: int

    def addresses(self, name: str) -> list[str] | None:
        match = self.find(name)
        return None if match is None else [unpack(instances.address_of(self.table, *match))]

    def names(self, address: str) -> list[str]:
        return [] if self.table.is_hidden(vip_behind(pack(address)), self.uid) else self.directory.names(address)

    def serves(self, name: str, protocol: int, port: int) -> bool:
        match = self.find(name)
        return match is not None and self.directory.serves(match.name, protocol, port)

    def instances(self, name: str, service: tuple[int, int] | None) -> dict[str, str]:
        match = self.find(name)
        return {} if match is None else self.directory.instances(match.name, service)


@dataclass(frozen=True, slots=True)
class _WithReservedNames:
    """A directory in which the names of absent hosts and ended programs resolve too, so that no resolver looks outside.

    Connections to their addresses are refused. It remembers unknown names, so it is valid only until the table changes.
    """

    known: NameDirectory
    table: Table
    asker: RelayProgram | None
    _unknown: set[str] = field(default_factory=set)

    def addresses(self, name: str) -> list[str] | None:
        if name in self._unknown:
            return None
        addresses = self.known.addresses(name) or _reserved_addresses(self.table, self.asker, name)
        if addresses is None:
            if len(self._unknown) >= _MAX_UNKNOWN:
                self._unknown.clear()
            self._unknown.add(name)
        return addresses

    def names(self, address: str) -> list[str]:
        if known := self.known.names(address):
            return known
        reserved = self.table.reservation_at(vip_behind(pack(address)))
        if not isinstance(reserved, Hold):
            return [reserved.name] if reserved is not None and reserved.name else []
        name = reserved.claim.name
        return [name] if name and _reserved_addresses(self.table, self.asker, name) else []

    def serves(self, name: str, protocol: int, port: int) -> bool:
        if self.known.serves(name, protocol, port):
            return True
        return _reserved_addresses(self.table, self.asker, name) is not None and self.known.addresses(name) is None

    def instances(self, name: str, service: tuple[int, int] | None) -> dict[str, str]:
        if listed := self.known.instances(name, service):
            return listed
        if service is not None and not self.serves(name, *service):
            return {}
        # A client gets `Connection refused` at this address, as it would at that of a server that is down.
        reserved = _reserved_addresses(self.table, self.asker, name)
        return {name: reserved[0]} if reserved else {}


def _reserved_addresses(table: Table, asker: RelayProgram | None, name: str) -> list[str] | None:
    """Return the address of a name that another host of a secure cluster has or had, or whose program has ended."""
    identity, container = (asker.identity, asker.container) if asker else (None, None)
    reservation = reserved_names.reserved(table, name, identity or _UNKNOWN_ASKER, container)
    reserved = reservation or held_names.held(table, name, identity or _UNKNOWN_ASKER, container)
    return None if reserved is None else [unpack(reserved.address)]
