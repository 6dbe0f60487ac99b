"""Tracks which UDP conversations are offloaded to the kernel, and computes their BPF map entries.

An entry covers one direction. It can be written once both programs have a veth to the hub (a private namespace), and
the relay has forwarded all of the sender's earlier datagrams, which offloaded ones would otherwise overtake.
"""

from collections import defaultdict
from typing import NamedTuple

from appswitch.relay.offload.bytecode import KEY
from appswitch.relay.udp.conntrack import Key, Owner, UdpFlow


class MapEntry(NamedTuple):
    """An entry of the BPF map: its key, and the ifindex of the receiver's veth in the hub."""

    key: bytes
    hub_ifindex: int


class _Direction(NamedTuple):
    """One direction of a conversation: the key of its datagrams, and the program that receives them."""

    key: Key
    receiver: Owner


class OffloadPlan:
    """The programs' veths, and the conversations that are offloaded or waiting to be. An `Owner` is a program's id."""

    def __init__(self) -> None:
        self._hub_ifindexes: dict[Owner, int] = {}
        #: Programs for which a veth has been requested, and those for which its creation failed.
        self._requested: set[Owner] = set()
        self._failed: set[Owner] = set()
        #: The directions that wait to be offloaded, by sender.
        self._waiting: defaultdict[Owner, dict[UdpFlow, list[_Direction]]] = defaultdict(dict)
        self._written: dict[UdpFlow, list[MapEntry]] = {}

    def request(self, flow: UdpFlow) -> list[Owner]:
        """Queue both directions of a conversation for offloading. Return the programs that need a new veth."""
        (client, forward_key), (server, reply_key) = flow.keys
        if self._failed.intersection((client, server)):
            return []
        self._waiting[client].setdefault(flow, []).append(_Direction(forward_key, server))
        self._waiting[server].setdefault(flow, []).append(_Direction(reply_key, client))
        missing = [each for each in dict.fromkeys((client, server)) if each not in self._requested]
        self._requested.update(missing)
        return missing

    def set_veth(self, owner: Owner, hub_ifindex: int | None) -> None:
        """Record the ifindex of a program's new veth in the hub, or None if it could not be created."""
        self._requested.add(owner)
        if hub_ifindex is not None:
            self._hub_ifindexes[owner] = hub_ifindex
        else:
            self._failed.add(owner)

    def has_ready(self, owner: Owner) -> bool:
        """Return whether `take_ready` would return any entry for this sender."""
        return owner in self._hub_ifindexes and any(
            direction.receiver in self._hub_ifindexes
            for directions in self._waiting.get(owner, {}).values()
            for direction in directions
        )

    def take_ready(self, owner: Owner) -> list[tuple[UdpFlow, MapEntry]]:
        """Return the sender's writable entries, and mark them written. Its queue at the relay must be empty."""
        waiting, entries = self._waiting.get(owner, {}), []
        if owner not in self._hub_ifindexes:
            return []
        for flow, directions in list(waiting.items()):
            ready = [direction for direction in directions if direction.receiver in self._hub_ifindexes]
            for direction in ready:
                directions.remove(direction)
                key = map_key(self._hub_ifindexes[owner], direction.key)
                entry = MapEntry(key, self._hub_ifindexes[direction.receiver])
                self._written.setdefault(flow, []).append(entry)
                entries.append((flow, entry))
            if not directions:
                del waiting[flow]
        return entries

    def entries(self, flow: UdpFlow) -> list[MapEntry]:
        return self._written.get(flow, [])

    def remove_flow(self, flow: UdpFlow) -> list[MapEntry]:
        """Forget a conversation that has ended or returns to the relay. Return the entries to delete from the map."""
        for owner, _ in flow.keys:
            if owner in self._waiting:
                self._waiting[owner].pop(flow, None)
        return self._written.pop(flow, [])

    def remove_program(self, owner: Owner) -> None:
        """Forget a program that has ended. Its conversations must have been removed first."""
        self._waiting.pop(owner, None)
        self._hub_ifindexes.pop(owner, None)
        self._requested.discard(owner)
        self._failed.discard(owner)


def map_key(hub_ifindex: int, key: Key) -> bytes:
    """Return the BPF map's key for datagrams with this conntrack key from the program whose veth is `hub_ifindex`."""
    return KEY.pack(hub_ifindex, 4 if len(key) == 12 else 6, key)  # two IPv4 addresses and two ports take 12 bytes
