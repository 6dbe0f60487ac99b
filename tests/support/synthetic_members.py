"""Plays thousands of members towards one real switch of an unencrypted cluster. Run it in another host's namespace.

Usage: synthetic_members.py TOKEN OWN_ADDRESS COUNT

It joins, makes COUNT copies of the real host's rows, and prints "ready". After a line on standard input, it sends them
all in one exchange, as a joining host would get them, and prints "sent". It then answers their probes until EOF.
"""

import asyncio
import random
import sys
from dataclasses import replace

from appswitch.cluster import keys, rows, token
from appswitch.cluster.gossip.core import Core
from appswitch.cluster.gossip.node import Node
from appswitch.cluster.gossip.settings import LAN, NodeSettings
from appswitch.cluster.replica import Replica
from appswitch.cluster.wire import pack
from appswitch.model import address
from appswitch.model.cluster.host_addresses import RealAddresses
from appswitch.model.instance_address import InstanceAddresses
from appswitch.table.cluster.record_index import HOST_ADDRESSES, INSTANCE

NAME = "synthetic"
#: This process starts no exchange, so that the real host gets about as many messages as in a real cluster.
PASSIVE = replace(LAN, probe_interval=1e6, gossip_interval=1e6, push_pull_interval=1e6)


class Delegate:
    """Keeps the rows of all hosts in memory."""

    def __init__(self):
        self.replica = replica = Replica(NAME, 1)
        self.user_message = replica.on_broadcast
        self.versions = replica.versions
        self.part = replica.part
        self.on_peer_versions = replica.on_peer_versions
        self.recent_update = replica.recent_update

    def local_state(self, join):
        return self.replica.states()

    def merge_state(self, state, join):
        self.replica.merge(state)

    def member_changed(self, member, event):
        self.replica.alive(member.name)

    def checksum(self):
        return self.replica.checksum


def copy_of_row(key, value, number):
    """Return a row's value for a synthetic host, with addresses of its own."""
    kind, _ = rows.record_name(key) or ("", "")
    if kind == INSTANCE:
        own = address.pack(f"100.126.{number // 100}.{number % 100 * 2 + 1}")
        return pack(InstanceAddresses.from_record("", rows.decode(value))._replace(address=own).value())
    if kind == HOST_ADDRESSES:
        return pack(RealAddresses("", [address.pack(f"10.99.{number // 200}.{number % 200 + 1}")], [], []).value())
    return value


def add_members(node, replica, count):
    """Add members that all have this process's address, and the real host's version and rows."""
    [real] = [member for member in node.members() if member.name != NAME]
    roster = node._core._roster
    roster._broadcast = lambda *_, **__: None
    states = []
    for number in range(count):
        name = f"{NAME}-{number}"
        roster.alive(replace(roster.describe(roster.local), node=name, meta=real.meta), 0.0)
        replica.alive(name)
        copies = [[key, copy_of_row(key, value, number)] for key, value in replica.rows(real.name).items()]
        states.append([name, 1, 1, copies])
    return pack(states)


async def main(text, own_address, count):
    cluster = token.decode(text)
    Core._is_addressed_to_us = lambda *_: True
    delegate = Delegate()
    key = keys.derive(cluster.secret, keys.GOSSIP)
    settings = NodeSettings(name=NAME, bind=(own_address, 0), label=cluster.label, keys=(key,), timings=PASSIVE)
    node = Node(settings, delegate, rng=random.Random(0), counters=lambda *_: None, versioned_state=delegate)
    await node.start()
    assert await node.join(list(cluster.addresses))
    print("ready", flush=True)
    await asyncio.to_thread(sys.stdin.readline)
    delegate.replica.merge(add_members(node, delegate.replica, int(count)))
    assert await node.join(list(cluster.addresses))
    print("sent", flush=True)
    await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
