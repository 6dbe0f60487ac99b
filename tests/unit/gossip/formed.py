"""Clusters of thousands that stand already: everybody knows everybody, without having joined one by one.

The core runs as it is; only what would be the same for every message or on every host is done once:

- what is known of members, and of their rows, is shared by all hosts until one of them looks closer at it;
- a message's octets are decoded once for all that receive it;
- datagrams are put into boxes as long as sealed ones, but not encrypted.
"""

import contextlib
import dataclasses
import functools
import gc
import operator
from collections.abc import Callable, ItemsView, Iterator, MutableMapping, ValuesView
from copy import copy
from typing import Any, cast
from unittest import mock

from appswitch.cluster import wire as replica_wire
from appswitch.cluster.gossip import core, wire
from appswitch.cluster.gossip.member import MemberRecord
from appswitch.cluster.gossip.member_states import Roster
from appswitch.cluster.gossip.seal import OVERHEAD
from appswitch.cluster.replica import Changes, Replica

from .simulator import Delegate, Host, World
from .tables import Tables, tables

#: As the switch's: its label has the length of a real one, its key is of the length of a real one.
LABEL, KEYS = "cluster1", (bytes(32),)
_BOX = bytes(OVERHEAD)
#: So many orders of probing are drawn; all begin somewhere in one of them.
_ORDERS = 64
_FIELDS = operator.attrgetter(*(field.name for field in dataclasses.fields(MemberRecord)))


class Box:
    """In place of a key ring: boxes of the same size."""

    def __init__(self, keys: tuple[bytes, ...]) -> None:
        pass

    def seal(self, plain: bytes, context: bytes, cipher: None = None) -> bytes:
        return _BOX + plain

    def open(self, box: bytes, context: bytes) -> bytes:
        return box[OVERHEAD:]

    def open_with_key(self, box: bytes, context: bytes) -> tuple[bytes, None]:
        return box[OVERHEAD:], None


@contextlib.contextmanager
def shortcuts() -> Iterator[None]:
    """Do once what would be the same for all hosts."""
    with (
        mock.patch.object(core, "SealingKeys", Box),
        mock.patch.object(wire, "decode", functools.lru_cache(1 << 16)(wire.decode)),
        mock.patch.object(replica_wire, "read_message", functools.lru_cache(1 << 14)(replica_wire.read_message)),
    ):
        gc.collect()
        gc.disable()
        try:
            yield
        finally:
            gc.enable()


class _Members(MutableMapping[str, MemberRecord]):
    """What one host knows of all: of each member the common record, until it is looked up."""

    def __init__(self, common: dict[str, MemberRecord], roster: Roster) -> None:
        self._common, self._roster = common, roster
        self.own = {roster.local.name: roster.local}
        self._added = 0

    def __getitem__(self, name: str) -> MemberRecord:
        if (record := self.own.get(name)) is None:
            shared = self._common[name]
            record = self.own[name] = MemberRecord(*_FIELDS(shared))
            if isinstance(order := self._roster.order, list):  # after its first round of probes
                order[next(place for place, known in enumerate(order) if known is shared)] = record
        return record

    def __setitem__(self, name: str, record: MemberRecord) -> None:
        self._added += name not in self
        self.own[name] = record

    def __delitem__(self, name: str) -> None:
        raise NotImplementedError("a formed cluster does not run long enough to forget a member")

    def __iter__(self) -> Iterator[str]:
        return iter(self._common | self.own)

    def __len__(self) -> int:
        return len(self._common) + self._added

    def values(self) -> ValuesView[MemberRecord]:
        return (self._common | self.own).values()


class _Order:
    """One host's order of probing: a shared order of all, which begins at `begin` and leaves out the place `mine`."""

    def __init__(self, shared: list[MemberRecord], begin: int, mine: int, own: dict[str, MemberRecord]) -> None:
        self._shared, self._begin, self._own = shared, begin, own
        self._skipped = (mine - begin) % len(shared)
        self._length = len(shared) - 1
        self._changed: dict[int, MemberRecord] = {}

    def __len__(self) -> int:
        return self._length

    def __getitem__(self, place: int) -> MemberRecord:
        if not -self._length <= place < self._length:
            raise IndexError(place)
        place %= self._length
        shared = self._shared
        record = self._changed.get(place) or shared[(self._begin + place + (place >= self._skipped)) % len(shared)]
        return self._own.get(record.name, record)

    def __setitem__(self, place: int, record: MemberRecord) -> None:
        self._changed[place % self._length] = record

    def append(self, record: MemberRecord) -> None:
        self._length += 1
        self[-1] = record


class _States(dict[str, Any]):
    """What one host knows of all hosts' rows: of each the common state, until it is looked up."""

    def __init__(self, common: dict[str, Any], me: str, own: Any) -> None:
        super().__init__({me: own})
        self._common = common

    def get(self, name: str, default: Any = None) -> Any:
        state = super().get(name)
        if state is None and (known := self._common.get(name)) is not None:
            state = self[name] = dataclasses.replace(known, rows=dict(known.rows), waiting={})
        return default if state is None else state

    def items(self) -> ItemsView[str, Any]:
        return cast(ItemsView[str, Any], (self._common | self).items())


def formed(
    world: World,
    size: int,
    rows: Callable[[int], Changes] | None = None,
    kind: type[Tables] = Tables,
    **settings: object,
) -> list[Host]:
    """So many members that know each other, and, if `rows` says what each has, each other's rows."""
    delegate: Callable[[World, Host], Delegate] | None = kind if rows is not None else None
    settings = {"label": LABEL, "keys": KEYS} | settings
    hosts = [world.add(f"n{number}", delegate=delegate, **settings) for number in range(size)]  # type: ignore[arg-type]
    common = {host.name: copy(host.core._roster.local) for host in hosts}
    orders = [list(common.values()) for _ in range(min(size, _ORDERS))]
    for order in orders:
        world.rng.shuffle(order)
    places = [{record.name: place for place, record in enumerate(order)} for order in orders]
    for number, host in enumerate(hosts):
        which = number % len(orders)
        _introduce(host, common, orders[which], places[which], world.rng.randrange(size))
        # As after a while: whole states are exchanged evenly over the interval.
        interval = world.timings.push_pull_interval * core.push_pull_scale(size)
        host.core._next_push_pull = world.now + interval * (number + world.rng.random()) / size
    if rows is not None:
        _tell_rows(hosts, rows)
    return hosts


def _introduce(
    host: Host, common: dict[str, MemberRecord], order: list[MemberRecord], places: dict[str, int], begin: int
) -> None:
    roster = host.core._roster
    members = _Members(common, roster)
    roster.records = cast(dict[str, MemberRecord], members)
    roster.order = cast(list[MemberRecord], _Order(order, begin, places[host.name], members.own))
    roster._adjust_live_count(len(roster.order))


def _tell_rows(hosts: list[Host], rows: Callable[[int], Changes]) -> None:
    common: dict[str, Any] = {}
    for number, host in enumerate(hosts):
        found = tables(host).replica
        found.change(rows(number))
        common[host.name] = found._states[host.name]
    common = {name: copy(state) for name, state in common.items()}
    for state in common.values():
        state.rows = dict(state.rows)
    checksum = functools.reduce(operator.xor, (tables(host).replica.checksum for host in hosts))
    for host in hosts:
        delegate = tables(host)
        delegate.replica.checksum = checksum
        delegate.table = None
        _share(delegate.replica, common)


def _share(one: Replica, common: dict[str, Any]) -> None:
    one._states = _States(common, one._me, one._states[one._me])
