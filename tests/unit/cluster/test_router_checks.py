"""What the router refuses of other hosts, and how it goes on afterwards."""

import asyncio
import errno
import json
import socket
from contextlib import closing
from unittest.mock import Mock

import pytest

from appswitch.cluster import rows
from appswitch.cluster.gossip import wire
from appswitch.cluster.gossip.queries import Queries
from appswitch.cluster.gossip.refused import Rejected
from appswitch.cluster.mirror import Mirror
from appswitch.cluster.router import replication
from appswitch.cluster.router.extension import ClusterSecurity
from appswitch.cluster.router.host_queries import HostQueries
from appswitch.cluster.wire import CHANGE, pack
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.model.service import PeerEndpoint
from appswitch.peer.header.refused import Unauthenticated
from appswitch.peer.source_check import check_source
from appswitch.table.store import Table
from support.program import DEADLINE

TUNNEL_ADDRESSES = {"192.0.2.2": "b", "192.0.2.3": "c"}


@pytest.fixture
def table(tmp_path):
    with closing(Table(str(tmp_path / "table"))) as made:
        yield made


@pytest.fixture
def mirror(table):
    made = Mirror(table, "a", 1, pytest.fail, pytest.fail)
    made.alive("b")
    return made


def relay_of_b(address):
    """Return the broadcast in which host "b" announces its relay."""
    return pack([CHANGE, "b", 1, 1, [[rows.INFO, rows.info_value(0, PeerEndpoint((address, 9), bytes(8)))]]])


def replication_of(mirror, count_refusal=pytest.fail):
    made = replication.Replication(mirror, list, count_refusal, asyncio.create_task, pytest.fail)
    made.node = Mock()
    return made


@pytest.mark.parametrize(("address", "owner"), TUNNEL_ADDRESSES.items())
def test_a_secure_hosts_relay_must_be_at_its_own_tunnel_address(table, mirror, address, owner):
    table.trust.put(b"authority", TUNNEL_ADDRESSES)
    mirror.on_broadcast(relay_of_b(address))
    mirror.write()
    assert (table.relay("b") is not None) == (owner == "b")


def test_even_a_reply_must_come_through_the_tunnel(table):
    table.trust.put(b"authority", TUNNEL_ADDRESSES)
    check_source(table, "192.0.2.2", None, opens=False)
    with pytest.raises(Unauthenticated, match="through the tunnel"):
        check_source(table, "192.0.2.4", None, opens=False)


def test_malformed_updates_are_counted_and_not_passed_on(mirror):
    async def receive():
        router = replication_of(mirror, refusals := Mock())
        router.user_message(relay_of_b("192.0.2.2")[:-1])
        router.merge_state(b"\xc1", join=True)
        router.on_peer_versions({"b": b"short"})
        assert (refusals.call_count, router.has_merged, router.node.broadcast.called) == (3, False, False)

    asyncio.run(receive())


def test_a_row_that_met_a_full_disk_is_written_later(table, mirror, monkeypatch):
    monkeypatch.setattr(replication, "_RETRY_INTERVAL", 0)

    async def receive():
        router, results = replication_of(mirror), asyncio.Queue()
        router.on_written = lambda: results.put_nowait(table.relay("b"))
        with monkeypatch.context() as full_disk:
            full_disk.setattr(Table, "set_relay", Mock(side_effect=OSError(errno.ENOSPC, "full")))
            router.user_message(relay_of_b("192.0.2.2"))
            assert await results.get() is None
        assert (await results.get()).address == ("192.0.2.2", 9)

    asyncio.run(asyncio.wait_for(receive(), DEADLINE))


def question(op):
    return json.dumps({"host": "a", "uid": None, "request": {"op": op}}).encode()


@pytest.mark.parametrize(
    ("payload", "reason"),
    [(b"{", "JSON"), (question(["ps"]), "does not do this"), (question("ps"), "starting or stopping")],
)
def test_a_question_that_cannot_be_answered_gets_the_reason(tmp_path, payload, reason):
    reply = asyncio.run(HostQueries(RunDir(str(tmp_path)), "a", Mock()).answer(payload))
    assert reason in json.loads(reply)["error"]


def test_a_recorded_question_is_not_answered_again():
    recorded, answered = [], []
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)

    async def read(_):
        if not recorded:
            nonces = theirs.recv(99)[1:]
            recorded.append(wire.QueryStep(b"\3" + nonces + b"stop"))
        return recorded[0], None

    async def answer(payload):
        answered.append(payload)
        return b""

    queries, hello = Queries(Mock(read=read), lambda step: step.body), wire.QueryStep(b"\1" + bytes(16))
    with ours, theirs:
        ours.setblocking(False)
        asyncio.run(queries.serve(ours, hello, answer))
        with pytest.raises(Rejected, match="another query"):
            asyncio.run(queries.serve(ours, hello, answer))
    assert answered == [b"stop"]


@pytest.mark.parametrize("is_remembered", [True, False])
def test_a_gone_host_is_forgotten_when_the_gossip_forgets_it(mirror, is_remembered):
    mirror.on_broadcast(relay_of_b("192.0.2.2"))
    mirror.write()
    mirror.gone("b")
    mirror.forget_all_but({"a", "b"} if is_remembered else {"a"})
    assert (mirror.replica.version("b") == (1, 1)) == is_remembered


def test_a_router_without_the_secure_feature_vouches_for_nothing():
    security = ClusterSecurity(Mock())
    assert not security.verify_policy(b"authority", "1-0123456789ab", b"proof")
    assert not asyncio.run(security.use_token("token"))
    assert not asyncio.run(security.answer_trust({"action": "init"}, []))["ok"]
    with pytest.raises(SwitchError):
        asyncio.run(security.release_reservations(Mock()))
