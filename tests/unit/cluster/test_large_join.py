"""A join reports every member at once. The work for each of them must not grow with the cluster."""

import asyncio
import os
import socket
from contextlib import closing
from unittest import mock

from appswitch.cluster import rows
from appswitch.cluster.gossip.member import Member, MemberEvent, MemberState
from appswitch.cluster.member_list import MemberList
from appswitch.cluster.mirror import Mirror
from appswitch.cluster.ring import Ring
from appswitch.cluster.router.extension import ClusterNetwork
from appswitch.cluster.router.members import Members
from appswitch.cluster.router.membership import Membership
from appswitch.cluster.router.router import Router
from appswitch.cluster.wire import pack
from appswitch.control.channel import messages
from appswitch.control.paths import RunDir
from appswitch.model.identity import Claim
from appswitch.switch.features import Features
from appswitch.table import claims
from appswitch.table.store import Table
from appswitch.table.telemetry.counters import Counters
from unit.cluster.mirrors import VIP, row

NAMES = [f"host{number}" for number in range(50)]


def test_the_member_list_is_written_once_for_all_members(tmp_path):
    run_dir = RunDir(str(tmp_path))
    os.makedirs(run_dir.stats)
    settings = Membership("me", "ours", Ring.initial(b"k" * 32))
    start = messages.StartRouter(settings.document(), False, True, False, f"{tmp_path}/cluster")

    async def join_twice(channel):
        counters = Counters(f"{run_dir.stats}/router")
        router = Router(
            channel, run_dir.path, counters, start, Features().load_cluster_security(), Features().kernel_sockets
        )
        for _ in range(2):
            for name in NAMES:
                router._on_member_change(Member(name, "127.0.0.1", 1, MemberState.ALIVE, 1), MemberEvent.JOINED)
            await asyncio.sleep(0)

    supervisor, channel = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with supervisor, channel, mock.patch.object(Members, "write") as write:
        asyncio.run(join_twice(channel))
    assert write.call_count == 2


def test_a_restarted_router_looks_at_each_member_once(tmp_path):
    with closing(Table(str(tmp_path))) as table:
        for name in NAMES:
            table.records.apply(name, {("drained", ""): b"\xc3"})
        mirror = Mirror(table, "me", 1, lambda: None, lambda ring: None)
        with mock.patch.object(mirror.replica, "known", wraps=mirror.replica.known) as known:
            for name in NAMES:
                mirror.alive(name)
    assert known.call_count == len(NAMES)


def test_a_name_is_settled_once_for_all_hosts_that_arrive_or_fail_together(tmp_path):
    """Every tenth host has the name for another user, whose claim loses."""
    states = []
    for number, name in enumerate(NAMES):
        uid = 1001 if number % 10 == 9 else 1000
        service = [rows.service_key(row()), rows.service_value(row(uid=uid))]
        claim = [rows.claims_key(VIP), rows.claims_value([Claim("web", VIP, uid, stamp=number + 1)])]
        states.append([name, 1, 1, [service, claim]])
    with closing(Table(str(tmp_path))) as table, mock.patch.object(claims, "settle", wraps=claims.settle) as settle:
        mirror = Mirror(table, "me", 1, lambda: None, lambda ring: None)
        for name in NAMES:
            mirror.alive(name)
        mirror.merge(pack(states[::-1]))
        while mirror.write():
            pass
        assert {each.host for each in table.lookup(VIP, 80)[0]} == set(NAMES) - set(NAMES[9::10])
        for name in NAMES[:9]:
            mirror.gone(name)
        while mirror.write():
            pass
        assert {each.host for each in table.lookup(VIP, 80)[0]} == set(NAMES[9::10])
    assert settle.call_count == 2


def test_only_the_members_that_have_changed_are_described_again(tmp_path):
    gossiped = [Member(name, "127.0.0.1", 1, MemberState.ALIVE, 1) for name in NAMES]
    with closing(Table(str(tmp_path))) as table:
        mirror = Mirror(table, "me", 1, lambda: None, lambda ring: None)
        settings = Membership("me", "ours", Ring.initial(b"k" * 32))
        members = Members(settings, table, mirror, ClusterNetwork(), lambda _: None)
        members.node = mock.Mock(members=lambda: gossiped)
        members.write(())
        with mock.patch.object(MemberList, "_host_record") as visited:
            members.write(())
        assert not visited.called
        with mock.patch.object(members.listing, "_record", wraps=members.listing._record) as described:
            mirror.programs["host7"] = 3
            members.write(())
            gossiped = [Member("host0", "127.0.0.1", 1, MemberState.SUSPECT, 1), *gossiped[1:-1]]
            members.write(())
        assert described.call_count == 2
        listed = table.members()
    assert listed["host7"]["programs"] == 3
    assert listed["host0"]["state"] == "suspect"
    assert listed.keys() == set(NAMES[:-1])
