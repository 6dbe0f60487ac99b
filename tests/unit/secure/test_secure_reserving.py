"""The decisions about reservations, their notices and their place in the service table."""

import asyncio
import json
import os
from contextlib import closing
from types import SimpleNamespace

import msgpack

from appswitch.cluster import rows
from appswitch.cluster.mirror import Mirror
from appswitch.cluster.ring import Ring
from appswitch.cluster.router import membership
from appswitch.cluster.router.membership import Membership
from appswitch.features.secure.router.reservations import Reservations
from appswitch.features.secure.trust import reservation_notices, statements
from appswitch.features.secure.trust.certificates import Authority, CertificateRequest
from appswitch.features.secure.trust.ledger import Ledger
from appswitch.features.secure.trust.signing import Signer
from appswitch.model.address import pack
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.identity import Claim, Identity
from appswitch.model.secure.reservation import SHUTDOWN_TIME, EndedClaims, Reservation, excess, settle
from appswitch.switch.supervisor.membership_file import MembershipFile
from appswitch.table import names
from appswitch.table.cluster import reserved_names
from appswitch.table.cluster.records import MAX_VALUE_SIZE
from appswitch.table.cluster.reservations import KIND
from appswitch.table.store import Table

DB = Reservation("h2", "db", pack("10.1.0.2"))


def test_a_reservation_ends_only_with_its_program_its_host_or_a_release():
    def kept(claimed=(), epochs=None, members=("h2",), released=()):
        return settle({DB: 7}, set(claimed), epochs or {}, members, released)

    assert kept() == kept(epochs={"h2": 8}) == {DB: 7}  # the host is away, or has restarted
    assert kept(epochs={"h2": 7}) == kept(members=()) == kept(released=[DB]) == {}
    assert kept([DB], {"h2": 8}, released=[DB]) == {DB: 8}


def test_a_name_is_reserved_again_if_its_host_goes_away_soon_after_its_program():
    def orphans(live, claimed=(), now=SHUTDOWN_TIME):
        ended = EndedClaims()
        ended.add({DB: 7}, 0)
        assert ended.has_expired(now) == (now > SHUTDOWN_TIME)
        return ended.take_orphans(set(claimed), live, now), ended.epochs()

    assert orphans({"h2": 7}) == ({}, {DB: 7})
    assert orphans({}) == orphans({"h2": 8}) == ({DB: 7}, {})
    assert orphans({}, now=SHUTDOWN_TIME + 1) == orphans({"h2": 8}, [DB]) == ({}, {})


def test_a_host_with_many_names_displaces_only_its_own_oldest():
    flood = [Reservation("h3", f"n{number}", DB.address) for number in range(10)]
    assert excess([DB, *flood], limit=11) == []
    assert excess([DB, *flood], limit=4) == flood[:7]


def test_only_an_admins_own_notices_count():
    admin = Signer.generate()
    longest = {Reservation("h" * 64, f"{number:0255}", b"\xfd" * 16): 2**63 for number in range(65)}
    first, second = reservation_notices.encode(admin, "h1", longest, list(longest))
    assert len(msgpack.packb(first)) <= MAX_VALUE_SIZE
    notices = [reservation_notices.decode(admin.public, "h1", value) for value in (first, second)]
    assert notices[0].reserved | notices[1].reserved == longest
    assert notices[0].released + notices[1].released == list(longest)
    [forged] = reservation_notices.encode(Signer.generate(), "h1", {DB: 1}, [])
    for author, value in (("h1", forged), ("h3", first), ("h1", None), ("h1", [b"", b""])):
        assert reservation_notices.decode(admin.public, author, value) is None


def test_names_and_aliases_are_reserved_before_their_rows_are_written(tmp_path):
    box = EngineNamespace(1, "db.shop", DB.address, (), (), aliases=("db",))
    host_rows = {
        rows.claims_key(DB.address): rows.claims_value([Claim("db.shop", DB.address, 0, False, False, 1, "h2")]),
        rows.record_key(("sandbox", "1")): msgpack.packb(box.value()),
    }
    seen = []
    with closing(Table(str(tmp_path / "table"))) as table:

        def on_names(_, by_row):
            reservations = set().union(*by_row.values())
            for _, name, _ in reservations:
                seen.append((name, table.vip_of(name), table.engine_namespaces.with_alias(name)))
            table.reservations.write(dict.fromkeys(reservations, False))

        mirror = Mirror(table, "h1", 1, lambda: None, lambda ring: None)
        mirror.on_names = on_names
        mirror.alive("h2")
        mirror.merge(msgpack.packb([["h2", 1, 1, list(host_rows.items())]]))
        mirror.write()
        assert sorted(seen) == [("db", None, []), ("db.shop", None, [])]
        mirror.gone("h2")
        mirror.write()
        client = Identity("web", pack("10.1.0.9"), (), 0)
        assert (names.matches(table, "db", client, None), reserved_names.reserved(table, "db", client, None)) == (
            [],
            DB,
        )


def test_a_secure_members_file_is_read_with_either_key_for_its_seeds(tmp_path):
    path, member = tmp_path / "cluster.json", Membership("h1", "label", Ring.initial(bytes(32)), secure=True)
    file = MembershipFile(str(path), None)
    path.write_text(json.dumps(member.document()))
    file.load()
    assert file.is_up_to_date(member)
    membership.save(str(path), member)
    file.load()
    assert file.is_up_to_date(member)


def test_a_removed_hosts_reservations_do_not_pass_to_a_new_host_of_its_name(tmp_path):
    """This host restarts, and then learns of the removal and the join at once. The admin's notice is older."""
    admin, path = Signer.generate(), str(tmp_path / "cluster.json")
    ledger = Ledger(Authority.create(admin, "label"))

    def join():
        ledger.add(ledger.certificate(admin, CertificateRequest("h2", Signer.generate().public, os.urandom(32)), ""))

    def update():
        identity = SimpleNamespace(is_member=True, admin=None, peers=list(ledger.members.values()))
        member = SimpleNamespace(ledger=ledger, identity=identity, set_problem=lambda *_: None)
        reservations._read_notices(member)
        assert asyncio.run(reservations.update(member)) is None
        return list(table.reservations.all())

    def notify(epoch):
        [notice] = reservation_notices.encode(admin, "h3", {DB: epoch}, [])
        table.records.apply("h3", {(KIND, "0"): msgpack.packb(notice)})

    def start():
        started = Reservations(table, Mirror(table, "h1", 1, lambda: None, lambda ring: None), path, "label")
        started.restore(starting=True)
        return started

    with closing(Table(str(tmp_path / "table"))) as table:
        join()
        notify(7)
        reservations = start()
        assert update() == [DB]
        reservations = start()
        ledger.add(statements.removal(admin, ledger.members["h2"].key))
        join()
        assert update() == update() == []
        notify(8)  # the new host has had the name, too
        assert update() == [DB]

        # A removal for absence frees nothing, until a checkpoint covers it.
        host = ledger.members["h2"]
        ledger.add(statements.removal(admin, host.key, statements.HostRemoval(True, host="h3", reason="absent")))
        assert update() == update() == [DB]
        ledger.add(statements.checkpoint_statement(admin, statements.Checkpoint(b"", host.serial, frozenset())))
        assert update() == update() == []
