"""The files, certificates and commands that a secure host refuses, with one thing wrong at a time."""

import asyncio
import json
import os
import socket
from contextlib import closing
from ipaddress import IPv4Network
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import msgpack
import pytest

from appswitch.control.errors import SwitchError
from appswitch.features.secure.files import audit_log, reservation_file, trust_file
from appswitch.features.secure.router import enrollment, tls, trust
from appswitch.features.secure.router.admission import Admission
from appswitch.features.secure.router.exchange import LedgerSync
from appswitch.features.secure.router.extension import CertificateSecurity
from appswitch.features.secure.router.identity import HostCredentials, new_keys
from appswitch.features.secure.router.reservations import Reservations
from appswitch.features.secure.trust import certificates, reservation_notices, statements
from appswitch.features.secure.trust.certificates import CertificateRequest
from appswitch.features.secure.trust.ledger import ENFORCED
from appswitch.features.secure.trust.signing import Signer, Untrusted
from appswitch.model.secure.reservation import Reservation
from appswitch.table.store import Table
from appswitch.util import previous_release, release
from support.program import DEADLINE
from unit.secure.admin_host import Admin


@pytest.fixture
def converting(tmp_path):
    """Return an admin whose cluster does not enforce trust yet."""
    with closing(Table(str(tmp_path / "table"))) as table:
        yield Admin(tmp_path, table)


@pytest.fixture
def admin(converting):
    converting.run("advance", stage=ENFORCED)
    return converting


@pytest.mark.parametrize("action", ["token", "remove", "rotate"])
def test_nothing_is_promised_while_the_shared_key_still_admits_hosts(converting, action):
    with pytest.raises(SwitchError, match="run `appswitch trust enforce` first"):
        converting.run(action, name="b")


@pytest.mark.parametrize(
    ("action", "fields", "reason"),
    [
        ("token", {"address": ""}, "no address at which others can reach it"),
        ("revoke", {"id": "0123abcd"}, "no such token"),
        ("remove", {"name": "A", "force": True}, "that is this host"),
        ("advance", {"stage": ENFORCED + 1}, "`stage` is unknown"),
    ],
)
def test_a_mistaken_command_changes_nothing(admin, action, fields, reason):
    before = dict(admin.ledger.statements)
    with pytest.raises(SwitchError, match=reason):
        admin.run(action, **fields)
    assert (admin.ledger.statements, admin.identity.tokens) == (before, [])


@pytest.mark.parametrize("action", ["remove", "advance", "announce"])
def test_a_change_that_this_host_cannot_apply_is_no_success(admin, action):
    admin.member.apply.return_value = "cannot configure the tunnel"
    with pytest.raises((SwitchError, Untrusted), match="cannot configure the tunnel"):
        admin.run(action, name="b", stage=ENFORCED)


def test_a_token_or_an_authority_that_cannot_be_saved_is_not_used(admin, monkeypatch):
    pem = admin.run("export")
    monkeypatch.setattr(trust_file, "save", Mock(side_effect=SwitchError("the disk is full")))
    with pytest.raises(SwitchError, match="full"):
        admin.run("token")
    admin.identity.admin = None
    with pytest.raises(SwitchError, match="full"):
        admin.run("import", pem=pem)
    assert (admin.identity.tokens, admin.identity.admin) == ([], None)


def test_no_rotation_starts_during_another_admins(admin):
    admin.hear_of_a_rival()
    with pytest.raises(SwitchError, match="b is replacing"):
        admin.run("rotate")
    assert admin.identity.admin is admin.signer


def test_a_rotation_yields_to_one_that_it_learns_of(admin):
    admin.during_the_next_sync(admin.hear_of_a_rival)
    with pytest.raises(SwitchError, match="b is replacing"):
        admin.run("rotate")


def test_a_removed_admin_does_not_finish_its_rotation(admin):
    admin.during_the_next_sync(lambda: admin.ledger.add(statements.removal(admin.signer, admin.identity.host.key)))
    with pytest.raises(SwitchError, match="or removed this host"):
        admin.run("rotate", force=True)


def test_a_rotation_does_not_leave_out_a_host_that_has_just_joined(admin):
    admin.during_the_next_sync(lambda: admin.certify("c"))
    assert "hosts keep joining" in admin.run("rotate", force=True)


@pytest.fixture(params=["keys", "reservations"])
def saved(request, admin):
    """Return a saved file, and the function that loads it."""
    if request.param == "keys":
        return Path(trust_file.path_beside(admin.path)), lambda: trust_file.load(admin.path)
    path = reservation_file.path_beside(admin.path)
    reservation_file.save(path, "test", reservation_file.SavedReservations({}, [], b"", frozenset(), frozenset()))
    return Path(path), lambda: reservation_file.load(path, "test")


def test_another_users_file_is_not_trusted(saved, monkeypatch):
    file, load = saved
    assert load() is not None
    monkeypatch.setattr(os, "geteuid", lambda: file.stat().st_uid + 1)
    with pytest.raises(SwitchError, match="belongs to another user"):
        load()


def test_a_symbolic_link_is_not_followed(saved):
    file, load = saved
    file.symlink_to(file.rename(file.with_name("elsewhere")))
    with pytest.raises(SwitchError, match="symbolic links"):
        load()


def test_a_later_versions_file_is_not_read(saved):
    file, load = saved
    file.write_text(json.dumps(json.loads(file.read_text()) | {"format": 999}))
    with pytest.raises(SwitchError, match="from a later version"):
        load()


def test_the_audit_log_is_not_written_into_another_users_file(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(os, "geteuid", lambda: tmp_path.stat().st_uid + 1)
    audit_log.record(str(tmp_path / "cluster"), [audit_log.AuditEntry(audit_log.JOINED, "b", "root", "a", "")])
    assert [file.read_text() for file in tmp_path.iterdir()] == [""]
    assert "it belongs to another user" in caplog.text


@pytest.mark.parametrize("secret", ["secret", "tunnel_secret"])
def test_keys_must_be_those_of_the_certificate(admin, secret):
    stored = trust_file.load(admin.path)
    stored.certificate = admin.identity.host.der
    setattr(stored, secret, os.urandom(32))
    with pytest.raises(SwitchError, match="is damaged"):
        HostCredentials(admin.path, stored)


def test_replaced_credentials_do_not_overwrite_the_new_ones(admin):
    trust_file.save(admin.path, newer := new_keys("test"))
    admin.identity.is_replaced = True
    admin.identity.save()
    assert trust_file.load(admin.path).secret == newer.secret


def test_even_the_authority_certifies_only_tunnel_addresses_and_whole_keys(admin):
    authority, key, address = admin.ledger.authority, admin.other_key, admin.identity.host.address

    def certify(tunnel_key, address):
        return authority.host(authority.issue(admin.signer, CertificateRequest("c", key, tunnel_key), address, "", 9))

    assert certify(key, address).name == "c"
    for mistake in ((key, "192.0.2.1"), (key[:-1], address)):
        with pytest.raises(Untrusted):
            certify(*mistake)


def test_a_key_of_another_algorithm_is_refused_although_it_has_the_same_size(admin):
    ed25519, x25519 = (bytes.fromhex(f"06032b65{algorithm}032100") for algorithm in ("70", "6e"))
    with pytest.raises(Untrusted):
        certificates.Authority(admin.ledger.authority.der.replace(ed25519, x25519))


def test_a_signed_but_malformed_notice_reserves_nothing(admin):
    def decode(*fields):
        payload = msgpack.packb(fields)
        signature = admin.signer.sign(reservation_notices._PURPOSE, payload)
        return reservation_notices.decode(admin.signer.public, "a", [payload, signature])

    assert decode("a", [["b", "db", "100.64.0.2", 1]], []).reserved
    assert decode("a", [["b", "db", "no address", 1]], []) is None


def test_silent_connections_cannot_fill_the_tls_port(admin, monkeypatch):
    monkeypatch.setattr(tls, "MAX_CONNECTIONS", 1)
    monkeypatch.setattr(tls, "SERVE_TIMEOUT", None)

    async def serve_two(listener, oldest):
        transport = tls.TlsTransport(admin.identity, None)
        accepting = asyncio.create_task(transport.accept(listener))
        async with asyncio.timeout(DEADLINE):
            assert await asyncio.get_running_loop().sock_recv(oldest, 1) == b""
        accepting.cancel()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        with (
            socket.create_connection(listener.getsockname()) as oldest,
            socket.create_connection(listener.getsockname()),
        ):
            oldest.setblocking(False)
            asyncio.run(serve_two(listener, oldest))


def start(admin, name="a", label="test", enrollment=""):
    """Obtain the credentials with these settings, as a router does at its start."""
    settings = SimpleNamespace(name=name, label=label, enrollment=enrollment)
    asyncio.run(trust.Trust(settings, admin.path, None, None).obtain(starting=True))


def test_a_certified_host_cannot_start_under_another_name(admin):
    start(admin)
    with pytest.raises(SwitchError, match="certified as a"):
        start(admin, name="b")


@pytest.mark.parametrize(("uid", "reason"), [(1000, "needs root"), (0, "the cluster test, which would be lost")])
def test_a_new_cluster_needs_root_and_does_not_overwrite_an_authority(admin, monkeypatch, uid, reason):
    monkeypatch.setattr(trust, "os", Mock(geteuid=lambda: uid))
    monkeypatch.setattr(trust.wireguard, "check_tools", lambda: None)
    with pytest.raises(SwitchError, match=reason):
        start(admin, label="other", enrollment=trust.FOUNDER)


def test_a_join_that_the_admin_cannot_save_is_refused(admin, monkeypatch):
    monkeypatch.setattr(enrollment, "admit", Mock())
    admission = Admission(admin.identity, admin.path, AsyncMock(return_value="cannot save"))
    with pytest.raises(Untrusted, match="the admin cannot save"):
        asyncio.run(admission.serve(Mock(), {}, None, ()))


def test_a_full_tunnel_range_admits_no_host(admin):
    admin.ledger.authority.network = IPv4Network("192.0.2.0/30")
    with pytest.raises(Untrusted, match="no free address"):
        list(map(admin.certify, "cdefg"))


def test_a_members_malformed_keys_are_not_merged(admin):
    with pytest.raises(Untrusted, match="its keys are malformed"):
        LedgerSync(admin.identity, None, None, None, pytest.fail)._receive_ring({"ring": {"keys": []}})


def test_a_signature_that_is_not_base64_authorizes_nothing(admin):
    security = CertificateSecurity(Mock(membership_path=admin.path))
    security._trust.member = admin.member
    admin.member.key_of = lambda _: admin.identity.host.key
    request = {"op": "drain"}
    signature = security.sign_request("a", 0, request)
    assert security.verify_request(0, request, signature)
    assert not security.verify_request(0, request, signature[:5])


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({}, "host c is too old for this cluster: upgrade it to 0.9.0 first"),
        ({"release": release.NUMBER + 2, **previous_release.ENROLLMENT_FIELDS}, "more than one release newer"),
        (previous_release.ENROLLMENT_FIELDS, "only by a token"),
        ({"release": release.NUMBER + 1}, "only by a token"),
    ],
)
def test_an_incompatible_host_gets_no_certificate(admin, fields, reason):
    message = {"request": certificates.make_request(Signer.generate(), "c", os.urandom(32))}
    with pytest.raises(Untrusted, match=reason):
        enrollment.admit(admin.identity, message | fields, None, ())


def test_a_removal_that_a_new_authority_has_undone_is_no_success(admin):
    successor = HostCredentials.create_authority(admin.path, new_keys("test"), "a")
    request = CertificateRequest("b", admin.other_key, admin.other_key)
    successor.ledger.add(successor.ledger.certificate(successor.admin, request, ""))
    admin.during_the_next_sync(lambda: admin.ledger.replace_with(successor.ledger))
    with pytest.raises(SwitchError, match="was not removed"):
        admin.run("remove", name="b")


@pytest.mark.parametrize(
    ("is_active", "host", "reason"),
    [
        (False, "b", "not secure"),
        (True, "", "nothing is reserved"),
        (True, "c", "nothing is reserved"),
        (True, "b", "not complete"),
    ],
)
def test_a_release_succeeds_only_if_it_names_a_reservation_and_is_saved(admin, is_active, host, reason):
    reservations = Reservations(None, None, admin.path, "test")
    reservations.is_active, reservations.update = is_active, AsyncMock(return_value="cannot save")
    reservations._reserved[Reservation("b", "db", bytes(16))] = 1
    with pytest.raises(SwitchError, match=reason):
        asyncio.run(reservations.release(admin.member, SimpleNamespace(host=host, targets=[])))
