"""What a secure host does about taken ports, absent admins, outdated members and lists that are full."""

import asyncio
import os
import socket
from contextlib import closing
from types import SimpleNamespace

import msgpack
import pytest

from appswitch.cluster import policy_heads
from appswitch.cluster.ring import Ring
from appswitch.cluster.router import membership
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ManageTrust
from appswitch.features.secure.files import identity_files, reservation_file, trust_file
from appswitch.features.secure.router import auditing, clones, enrollment, probes, rotation, trust
from appswitch.features.secure.router.exchange import LedgerSync
from appswitch.features.secure.router.identity import HostCredentials, new_keys
from appswitch.features.secure.router.member import SecureMember
from appswitch.features.secure.router.reenrollment import Reenrollment
from appswitch.features.secure.router.upkeep import AdminUpkeep
from appswitch.features.secure.trust import compaction, issued_tokens, statements
from appswitch.features.secure.trust.ledger import ENFORCED
from appswitch.features.secure.trust.signing import Signer
from appswitch.features.secure.trust.statements import HostEndpoint
from appswitch.model.secure import tunnel
from appswitch.table.store import Table
from support.program import DEADLINE
from unit.secure.admin_host import Admin

SETTINGS = membership.Membership("a", "test", Ring.initial(bytes(32)), secure=True)
ENDPOINT = HostEndpoint("192.0.2.1", 7942, bytes(8), is_admin=True)
POLICY_HEAD = {"cluster": "test", "has": ["1-0123456789ab"], "offers": []}


@pytest.fixture
def table(tmp_path):
    with closing(Table(str(tmp_path / "table"))) as made:
        yield made


@pytest.fixture
def admin(tmp_path, table):
    made = Admin(tmp_path, table)
    made.run("advance", stage=ENFORCED)
    return made


@pytest.fixture
def refusing():
    """Return a TCP address that is taken, and refuses connections."""
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        yield sock.getsockname()


def test_a_join_names_the_admin_that_it_cannot_reach(tmp_path, refusing):
    with pytest.raises(SwitchError, match=rf"admin host at 127.0.0.1, TCP port {refusing[1]} \(Connection refused"):
        asyncio.run(enrollment.enroll(str(tmp_path / "cluster"), new_keys("test"), "b", refusing, bytes(32), {}))


def test_a_taken_tls_port_prevents_the_start(admin, table, refusing):
    host, port = refusing
    gossip_port = port - (tunnel.port_beside(7942) - 7942)
    router = SimpleNamespace(live_names=list, on_ring_received=pytest.fail, settings=SETTINGS)
    member = SecureMember(admin.identity, admin.path, gossip_port, table, router)
    with pytest.raises(SwitchError, match=f"needs port {port} .*--gossip-port"):
        asyncio.run(member.open(host, wait=False))


def test_the_probe_port_stays_within_its_range(refusing):
    host, port = refusing
    with pytest.raises(OSError, match="all ports are in use"):
        asyncio.run(probes.ProbeServer(host).open(0, (port, port)))


def test_a_probe_that_is_closed_early_has_no_answer():
    async def probe():
        async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0) as server:
            return await probes.exchange(server.sockets[0].getsockname(), answer_size=1, timeout=DEADLINE)

    assert asyncio.run(probe()) == probes.ProbeOutcome.SILENT


def test_a_cluster_gets_no_second_authority(tmp_path, table, refusing):
    table.records.apply_all([("b", (trust.AUTHORITY, ""), msgpack.packb([bytes(32), *refusing]))])
    reply = asyncio.run(
        trust.Trust(SETTINGS, str(tmp_path / "cluster"), table, None).answer(ManageTrust(action="init").message(), [])
    )
    assert "b has begun to convert" in reply["error"]


def test_a_rotation_does_not_lose_another_hosts_newer_policy(admin, table):
    table.records.apply_all([("b", (policy_heads.HEAD, ""), msgpack.packb(POLICY_HEAD))])
    assert "lacks the policy of b" in admin.run("rotate")
    assert admin.identity.admin is admin.signer


def test_a_rotation_is_no_success_until_the_policy_is_signed_again(admin, table, monkeypatch):
    monkeypatch.setattr(rotation, "_SIGNING_TIMEOUT", 0)
    table.records.put(policy_heads.HEAD, "", POLICY_HEAD)
    admin.run("rotate", force=True)
    with pytest.raises(SwitchError, match="not signed with the new key"):
        admin.run("announce")


def test_former_hosts_are_dropped(admin, monkeypatch):
    monkeypatch.setattr(compaction, "MAX_FORMER", 1)
    monkeypatch.setattr(compaction, "RETAINED", 1)
    former = [admin.certify(name) for name in "cd"]
    for key in former:
        admin.ledger.add(statements.removal(admin.signer, key))
    upkeep = AdminUpkeep(admin.member, None)

    asyncio.run(upkeep._compact())
    assert upkeep.problems == {}
    assert admin.ledger.about(former[0]) == []
    assert admin.ledger.is_removed(former[1])


def test_a_removal_that_the_authority_has_not_signed_is_logged(admin, caplog):
    unsigned = statements.removal(Signer.generate(), admin.other_key)
    asyncio.run(LedgerSync(admin.identity, None, pytest.fail, None, None)._merge({"statements": [unsigned]}))
    assert "b" in admin.ledger.members
    assert "rejected 1 statements" in caplog.text


def test_a_member_that_has_vanished_from_the_ledger_is_audited(admin):
    identity = HostCredentials.create_authority(admin.path, new_keys("test"), "a")
    entry, *_ = auditing.changes(identity, [admin.ledger.members["b"]], identity.ledger.authority.pin)
    assert {"b", "while this host was away"} <= set(entry)


@pytest.mark.parametrize(("difference", "is_clone"), [({"probe_port": 9}, False), ({"address": "192.0.2.2"}, True)])
def test_only_another_machines_repeated_announcements_prove_a_clone(admin, difference, is_clone):
    reports = []
    watch = clones.CloneWatch(admin.identity, None, lambda: ENDPOINT.address, reports.append)
    watch.before_announcing(ENDPOINT)
    for _ in range(clones._FOREIGN_STATEMENTS):
        admin.ledger.add(admin.ledger.endpoint_statement(admin.identity.signer, ENDPOINT._replace(**difference)))
        watch.before_announcing(ENDPOINT)
    assert bool(reports) == is_clone


def test_a_new_token_replaces_an_expired_one_in_a_full_list(monkeypatch):
    monkeypatch.setattr(issued_tokens, "MAX_TOKENS", 2)
    valid, expired, new = (issued_tokens.IssuedToken(str(expiry), expiry, 0, "*") for expiry in (8, 1, 9))
    assert issued_tokens.with_token([valid, expired], new, 5, ()) == [valid, new]


def test_a_staged_identity_that_cannot_take_its_place_is_reported(tmp_path):
    path = str(tmp_path / "cluster")
    HostCredentials.create_authority(identity_files.staging_path(path), new_keys("test"), "a").save()
    membership.save(path, SETTINGS)
    os.mkdir(trust_file.path_beside(path))
    with pytest.raises(SwitchError, match="cannot save"):
        identity_files.commit(path)


def test_a_file_that_cannot_be_removed_with_the_identity_is_reported(tmp_path):
    path = str(tmp_path / "cluster")
    os.mkdir(reservation_file.path_beside(path))
    with pytest.raises(SwitchError, match="remove it yourself"):
        identity_files.remove(path)


def test_a_host_does_not_enroll_again_before_it_has_saved_its_removal(admin):
    details = statements.HostRemoval(True, 1, "", "b", "ephemeral, and absent for 60 s")
    admin.ledger.add(statements.removal(admin.signer, admin.identity.host.key, details))
    admin.member.apply.return_value = "cannot save"
    with pytest.raises(SwitchError, match="cannot save"):
        asyncio.run(Reenrollment("token", pytest.fail, None)._try(admin.member))
