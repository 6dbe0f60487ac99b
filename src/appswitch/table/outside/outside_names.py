"""Finds the names that an outside address has for a program: in its grants, and in the host's /etc/hosts."""

from collections.abc import Sequence
from typing import NamedTuple

from appswitch.model.address import unpack
from appswitch.table.outside.grants import Granted, Stamp
from appswitch.table.outside.hosts_file import FileVersion, HostsFile
from appswitch.table.store import Table

_UNREACHED_STAMP = 1 << 62


class NameDependency(NamedTuple):
    """What a cached decision needs of an address's names. `hosts` is None if that file does not matter."""

    stamp: Stamp
    hosts: FileVersion | None
    #: The slots of the grants that allow the connection.
    slots: Sequence[int]

    def expired(self) -> NameDependency:
        """Return a dependency that never holds, for a decision that must not be reused."""
        return self._replace(stamp=self.stamp._replace(value=_UNREACHED_STAMP))


class FoundNames(NamedTuple):
    """An address's names, the most recently used first, and the state of their sources."""

    names: tuple[str, ...]
    granted: Granted
    hosts: FileVersion

    def dependency(self, used: Sequence[str], *, is_final: bool) -> NameDependency:
        """Describe a decision that these names allow. With `is_final`, no additional name could change it."""
        slots = [self.granted.slots[name] for name in used if name in self.granted.slots]
        if is_final and len(slots) == len(used):
            return NameDependency(self.granted.removals, None, slots)
        return NameDependency(self.granted.changes, self.hosts, slots)


class OutsideNames:
    def __init__(self, table: Table) -> None:
        self._table, self._hosts = table, HostsFile()

    def find(self, program: int, address: bytes) -> FoundNames:
        """Return the names of an address. Raises OSError if the grants cannot be opened."""
        granted, version = self._table.grants.at(program, address), self._hosts.version()
        is_in_tunnel = self._table.trust.host_at(unpack(address)) is not None  # its range is configurable
        names = () if is_in_tunnel else tuple(dict.fromkeys((*granted.slots, *self._hosts.names(address))))
        return FoundNames(names, granted, version)

    def use(self, dependency: NameDependency) -> bool:
        """Return whether a decision still holds. If so, its grants count as used."""
        (position, value), hosts, slots = dependency
        grants = self._table.grants
        if grants.stamps[position] != value or (hosts is not None and hosts != self._hosts.version()):
            return False
        for slot in slots:
            grants.use(slot)
        return True
