"""A join reports every member at once. The work for each of them must not grow with the cluster."""

import asyncio
import os
import socket
from contextlib import closing
from unittest import mock

from appswitch.channel import messages
from appswitch.cluster.mirror import Mirror
from appswitch.cluster.ring import Ring
from appswitch.control.paths import RunDir
from appswitch.gossip.member import Member, MemberEvent, MemberState
from appswitch.router.members import Members
from appswitch.router.membership import Membership
from appswitch.router.router import Router
from appswitch.switch.features import Features
from appswitch.table.store import Table
from appswitch.table.telemetry.counters import Counters

NAMES = [f"host{number}" for number in range(50)]


def test_the_member_list_is_written_once_for_all_members(tmp_path):
    run_dir = RunDir(str(tmp_path))
    os.makedirs(run_dir.stats)
    settings = Membership("me", "ours", Ring.initial(b"k" * 32))
    start = messages.StartRouter(settings.document(), False, True, False, f"{tmp_path}/cluster")

    async def join_twice(channel):
        counters = Counters(f"{run_dir.stats}/router")
        router = Router(channel, run_dir.path, counters, start, Features().load_cluster_security(), Features().sockets)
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
