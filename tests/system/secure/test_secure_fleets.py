"""Hosts that come and go: ephemeral tokens, concurrent admin commands, and the bound of the ledger."""

import os
import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from appswitch.features.secure.files import trust_file
from appswitch.features.secure.trust import compaction, statements
from appswitch.features.secure.trust.certificates import CertificateRequest, issuer_id
from appswitch.features.secure.trust.signing import Signer
from support.hosts import PATIENCE
from support.program import wait_until
from system.secure import using
from system.secure.using import join, refusal

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

ABSENCE = 8


def members(host):
    return sorted(using.identity(host).ledger.members)


def reserved(host):
    return [(row["name"], row["host"]) for row in host.ask("reservations")["reservations"]]


def test_ephemeral_hosts_are_removed_only_by_an_admin_in_contact(hosts, udp_on):
    admin, two, three = lab = hosts(3)
    using.found(admin)
    token = admin.cli("token", "--ephemeral", "--absence", f"{ABSENCE}s").strip()
    lab.at_once(lambda host: join(host, token), [two, three])
    lab.await_members()
    web = using.server(udp_on, three, "web")
    for host in (admin, two):
        host.wait_service("web", 80, count=2)
    lab.split([admin], [two, three])
    wait_until(lambda: len(admin.members("failed")) == 2, admin.describe, PATIENCE)
    time.sleep(ABSENCE + 6)  # nothing must happen, also after the 4 s in which the admin would ask the others
    assert members(admin) == ["h1", "h2", "h3"]
    using.power_off(three)
    lab.heal()
    wait_until(lambda: members(two) == ["h1", "h2"], admin.describe, 2 * PATIENCE)
    web.close()
    unaware = shutil.copy(path := trust_file.path_beside(using.memory(three)), three.base / "unaware")
    assert "ephemeral, and absent" in refusal(three, "up")
    shutil.copy(unaware, path)
    admin.cli("down")  # an ephemeral host could be removed during a slow restart
    admin.up()
    assert reserved(admin) == reserved(two) == [("web", "h3")]  # blocking a host's packets does not free its names
    join(three, token)  # the token is kept, and the start that learns of the removal uses it
    lab.await_members()
    [created, *joins, removal, _] = admin.cli("audit", "-o", "json")
    assert (created["action"], created["who"], created["source"]) == ("token-created", "root", "h1")
    assert {(row["who"], row["source"]) for row in joins} == {
        (f"token {created['subject']}", host.address) for host in (two, three)
    }
    assert (removal["action"], removal["subject"], removal["source"]) == ("removed", "h3", "h1")
    admin.cli("members", "remove", "h3", "--keep-token")
    wait_until(lambda: not reserved(admin), admin.describe)
    three.cli("down")
    assert "run `appswitch leave`" in refusal(three, "up", "--join", token)


def test_concurrent_removals_a_long_history_and_a_restored_admin(hosts):
    admin, two, other = hosts(3)
    using.found(admin)
    token, revoked = admin.token(), admin.token()
    join(two, token)
    admin.cli("trust", "export", export := str(admin.base / "authority.pem"))
    two.cli("trust", "import", export)
    path = trust_file.path_beside(using.memory(admin))
    backup = shutil.copy(path, admin.base / "backup")
    admin.cli("token", "revoke", revoked)
    admin.cli("down")

    # The backup gets a history: many former hosts, and six members that never answer.
    shutil.copy(backup, path)
    stored = using.identity(admin)
    book, id_ = stored.ledger, stored.tokens[0].id
    for number in range(compaction.MAX_FORMER + 20):
        request = CertificateRequest(f"n{number}", Signer.generate().public, os.urandom(32))
        book.add(book.certificate(stored.admin, request, id_ * (number < 6), issuer=issuer_id(stored.host.key)))
        if number >= 6:
            book.add(statements.removal(stored.admin, request.key))
    stored.save()
    admin.up()
    assert "is revoked" in refusal(other, "up", "--join", revoked, "--node-name", "intruder")
    [entry] = admin.cli("audit", "--action", "refused", "-o", "json")
    assert (entry["subject"], entry["source"]) == ("intruder", other.address)
    wait_until(lambda: len(using.identity(two).ledger.certified()) == 8 + compaction.RETAINED, two.describe)

    exposed = {*using.ring(admin).secrets}
    with ThreadPoolExecutor(6) as pool:
        done = pool.map(lambda n: (admin, two)[n % 2].control("members", "remove", f"n{n}", "--keep-token"), range(6))
        assert not [result.stderr for result in done if result.returncode not in (0, 3)]
    assert members(admin) == members(two) == ["h1", "h2"]
    wait_until(lambda: using.ring(admin) == using.ring(two), admin.describe)
    assert not exposed & {*using.ring(two).secrets}
    assert admin.cli("token", "list", "-o", "json")[0]["state"] == "valid"
    assert "is revoked" in admin.control("members", "remove", "n0", status=0).stdout
    assert admin.cli("token", "list", "-o", "json")[0]["state"] == "revoked"
