"""Measures the two costs of a real router that grow fastest with the cluster, with its real code and a real table."""

from __future__ import annotations

import random
import tempfile
import time
from contextlib import closing
from unittest import mock

from appswitch import __version__
from appswitch.cluster.member_list import VERSION
from appswitch.cluster.mirror import Mirror
from appswitch.cluster.ring import Ring
from appswitch.gossip import queries, sync_messages, tags
from appswitch.gossip.member import MemberRecord, MemberState
from appswitch.model.address import pack
from appswitch.model.identity import Claim
from appswitch.router.extension import ClusterNetwork
from appswitch.router.members import Members
from appswitch.router.membership import Membership
from appswitch.table.store import Table

_META = tags.pack({VERSION: __version__} | sync_messages.TAG | queries.TAG)


def table_costs(size: int, sharing: int, seed: int) -> dict[str, float]:
    """Return the CPU seconds to refresh a list of `size` members, and to learn that `sharing` hosts serve one name."""
    with tempfile.TemporaryDirectory() as directory, closing(Table(f"{directory}/table")) as table:
        mirror = Mirror(table, "me", random.Random(seed).getrandbits(32), lambda: None, lambda ring: None)
        return {"members": _refresh_members(table, mirror, size), "name": _share_name(table, sharing)}


def _refresh_members(table: Table, mirror: Mirror, size: int) -> float:
    records = [
        MemberRecord(f"n{n}", b"", f"10.0.{n >> 8}.{n & 255}", 1, _META, b"", 1, MemberState.ALIVE, 0.0)
        for n in range(size)
    ]
    settings = Membership("me", "cluster", Ring.initial(bytes(32)))
    members = Members(settings, table, mirror, ClusterNetwork(), lambda message: None)
    members.node = mock.Mock(members=lambda: [record.snapshot() for record in records])
    members.write(())
    started_at = time.process_time()
    members.write(())  # nothing has changed, as in most seconds
    return time.process_time() - started_at


def _share_name(table: Table, hosts: int) -> float:
    vip = pack("100.64.0.1")
    started_at = time.process_time()
    for number in range(hosts):
        table.apply_host_claims(f"n{number}", {vip: [Claim("web", vip, 0, True, False, 1, f"n{number}")]})
    took = time.process_time() - started_at
    assert len(table.claims(vip)) == hosts, "a claim was refused"
    return took
