"""What the router does about unusable files, ports and seeds, and about what Serf's members and other users send."""

import asyncio
import errno
import json
import os
import pwd
import socket
from collections import Counter
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from types import SimpleNamespace

import pytest

from appswitch.cluster.gossip import serf, sockets
from appswitch.cluster.gossip.settings import LOCAL
from appswitch.cluster.mirror import Mirror
from appswitch.cluster.ring import Ring
from appswitch.cluster.router import host_queries, joining, membership, own_address
from appswitch.cluster.router import serf as serf_member
from appswitch.cluster.router.cluster_keys import ClusterKeys
from appswitch.cluster.router.extension import ClusterNetwork
from appswitch.cluster.serf import SerfSettings
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.table.store import Table
from support.ports import udp_and_tcp
from unit.gossip.nodes import KEY, settings, started

SETTINGS = membership.Membership("a", "test", Ring.initial(KEY))


@pytest.fixture
def refusing():
    """Return a TCP address that refuses connections."""
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        yield sock.getsockname()


def test_the_clusters_key_is_not_read_through_a_link(tmp_path):
    membership.save(str(tmp_path / "real"), SETTINGS)
    (tmp_path / "link").symlink_to("real")
    assert membership.load(str(tmp_path / "real")) == SETTINGS
    with pytest.raises(SwitchError, match="cannot read"):
        membership.load(str(tmp_path / "link"))


def test_a_host_that_cannot_remove_its_membership_has_not_left(tmp_path):
    with pytest.raises(SwitchError, match="stays a member"):
        membership.remove(str(tmp_path))


def test_gossip_needs_its_port_for_udp_too():
    udp, tcp = udp_and_tcp("127.0.0.1")
    tcp.close()
    with udp, pytest.raises(joining.JoinError, match="in use, by Serf"), joining.explain_bind_errors(1, "Serf"):
        sockets.open_pair(udp.getsockname())


def test_a_forbidden_port_is_not_said_to_be_in_use():
    with pytest.raises(joining.JoinError, match="port 1: Permission denied"), joining.explain_bind_errors(1, "Serf"):
        raise OSError(errno.EACCES, os.strerror(errno.EACCES))


def test_an_address_is_awaited_only_as_long_as_wanted(monkeypatch, caplog):
    monkeypatch.setattr(own_address, "_POLL_INTERVAL", 0)
    address = own_address.OwnAddress(replace(SETTINGS, interface="absent0"))
    with pytest.raises(SwitchError, match="no interface absent0"):
        asyncio.run(address.find(wait=iter([True, True, False]).__next__))
    assert caplog.text.count("waiting for an address") == 2


def test_a_host_with_its_own_token_is_the_first_member():
    async def join():
        async with started(settings("a")) as [node]:
            return await joining.join(node, [node.where], "a")

    assert asyncio.run(join()) is False


class Tunnel(ClusterNetwork):
    def __init__(self, *, seed_answers_outside):
        self._seed_answers_outside = seed_answers_outside

    def gossip_address(self):
        return "127.0.0.1"

    async def find_members_at(self, seed):
        return self._seed_answers_outside


@asynccontextmanager
async def joiner_in(network, spawn=pytest.fail):
    async with started(settings("a")) as [node]:
        replication = SimpleNamespace(announce=pytest.fail)
        yield joining.ClusterJoiner(SETTINGS, SimpleNamespace(node=node), network, replication, None, spawn, [])


@pytest.mark.parametrize(("answers", "advice"), [(True, "allow UDP to port"), (False, "create a new token")])
def test_a_failed_join_tells_a_blocked_tunnel_from_a_wrong_address(refusing, answers, advice):
    async def join():
        async with joiner_in(Tunnel(seed_answers_outside=answers)) as joiner:
            await joiner.join([refusing], rejoin=False)

    with pytest.raises(joining.JoinError, match=advice):
        asyncio.run(join())


def test_repeated_rejoins_start_one_search_for_a_silent_seed(refusing):
    searches = []

    async def rejoin():
        async with joiner_in(ClusterNetwork(), searches.append) as joiner:
            for _ in range(2):
                await joiner.join([refusing], rejoin=True)
            return joiner.seeds

    assert asyncio.run(rejoin()) == [refusing]
    [search] = searches
    search.close()


@asynccontextmanager
async def serf_host(counts):
    def count(name, amount):
        counts[name] += amount

    member = serf_member.SerfMember(SerfSettings(KEY, (KEY,), 0), "a", "test", LOCAL, count, pytest.fail, str)
    await member.start("127.0.0.1", "127.0.0.1")
    try:
        yield member
    finally:
        await member.node.close()


@pytest.mark.parametrize(
    ("message", "refusals"),
    [
        pytest.param(serf.pack(serf.USER_EVENT, LTime=1), 0, id="valid"),
        pytest.param(serf.pack(serf.USER_EVENT, LTime=1, Payload=bytes(2000)), 1, id="too long to pass on"),
        pytest.param(serf.pack(serf.QUERY, LTime=1, Addr=b"odd"), 1, id="invalid address"),
    ],
)
def test_unusable_serf_messages_are_counted(message, refusals):
    counts = Counter()

    async def receive():
        async with serf_host(counts) as member:
            member.user_message(message)

    asyncio.run(receive())
    assert counts["serf_refused"] == refusals


@pytest.mark.security
def test_a_serf_seed_with_another_key_is_reported(caplog, monkeypatch):
    monkeypatch.setattr(serf_member, "_JOIN_TIMEOUT", None)

    async def join():
        async with serf_host(Counter()) as member, started(settings("b", keys=(bytes(32),))) as [seed]:
            return await member._join(seed.where)

    assert not asyncio.run(join())
    assert "cannot join the Serf cluster" in caplog.text


def test_a_silent_serf_seed_is_reported_once(caplog, monkeypatch):
    monkeypatch.setattr(serf_member, "_JOIN_TIMEOUT", 0.01)

    async def join(seed):
        async with serf_host(Counter()) as member:
            return [await member._join(seed) for _ in range(2)]

    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert asyncio.run(join(silent.getsockname())) == [False, False]
    assert sum(record.levelname == "WARNING" and "no answer: check" in record.message for record in caplog.records) == 1


@pytest.mark.parametrize(
    ("mode", "admits_group", "admits_others"), [(0o600, False, False), (0o660, True, False), (0o606, False, True)]
)
@pytest.mark.security
def test_another_hosts_user_has_the_rights_that_the_control_socket_gives(
    tmp_path, monkeypatch, mode, admits_group, admits_others
):
    control = tmp_path / "control"
    control.touch()
    control.chmod(mode)
    owner, group = control.stat().st_uid, control.stat().st_gid
    member, other = owner + 1, owner + 2
    accounts = {
        member: SimpleNamespace(pw_name="test-member", pw_gid=group),
        other: SimpleNamespace(pw_name="test-other", pw_gid=group + 1),
    }
    monkeypatch.setattr(pwd, "getpwuid", accounts.__getitem__)
    admitted = [host_queries.admits(str(control), uid) for uid in (0, owner, member, other)]
    assert admitted == [True, True, admits_group, admits_others]


def test_an_overlong_answer_is_not_sent_to_another_host(tmp_path_factory):
    run_dir = RunDir(str(tmp_path_factory.mktemp("run")))
    question = json.dumps({"host": "a", "uid": None, "request": {"op": "ps"}}).encode()

    async def announce_a_gigabyte(reader, writer):
        with closing(writer):
            await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
            writer.write((1 << 30).to_bytes(4))

    async def ask():
        async with await asyncio.start_unix_server(announce_a_gigabyte, run_dir.control):
            return await host_queries.HostQueries(run_dir, "a", None).answer(question)

    assert "ask for less" in json.loads(asyncio.run(ask()))["error"]


@pytest.mark.security
def test_an_isolated_host_does_not_rotate_the_key_by_itself(tmp_path, caplog):
    with closing(Table(str(tmp_path / "table"))) as table:
        mirror = Mirror(table, "a", 1, pytest.fail, pytest.fail)
        keys = ClusterKeys(SETTINGS, table, mirror, SimpleNamespace(all=list), None, pytest.fail)
        asyncio.run(keys._rotate(is_isolated=True))
    assert keys.changes.ring == SETTINGS.ring
    assert "could not be rotated (no other host of the cluster is up)" in caplog.text
