"""`trust rotate`, which replaces a secure cluster's authority."""

import asyncio
import os
import signal
from contextlib import closing
from pathlib import Path

import pytest

from appswitch.cluster import policy_heads
from appswitch.control.requests import ManageTrust
from appswitch.features.secure.files import trust_file
from appswitch.features.secure.router import tls
from appswitch.features.secure.router.identity import HostCredentials, new_keys
from appswitch.features.secure.trust import signing, statements, succession
from appswitch.features.secure.trust.certificates import Authority, CertificateRequest
from appswitch.table.store import Table
from support.hosts import PATIENCE
from support.policies import apply
from support.program import wait_until
from system.secure import using
from system.secure.using import await_reached, client, join, refusal, server

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]


def states(host):
    return {row["name"]: row["state"] for row in host.ask("trust-status")["hosts"]}


def authority(host):
    return host.ask("trust-status")["authority"]


def trust_path(host):
    return Path(trust_file.path_beside(using.memory(host)))


def test_rotation_keeps_connections_and_ends_the_old_keys_power(hosts, udp_on):
    admin, two, gone, away = lab = hosts(4)
    using.found(admin, "--tunnel-range", "246.1.0.0/16")
    token = admin.token()
    lab.at_once(lambda host: join(host, token), [two, gone, away])
    lab.await_members()
    apply(admin, "default = 'allow'\n")
    server(udp_on, two, "web")
    await_reached(caller := client(udp_on, admin), "web")
    caller("held = call('web', 80)")
    admin.cli("trust", "export", export := str(admin.base / "old.pem"))
    gone.cli("trust", "import", export)
    wait_until(lambda: admin.ask("trust-status")["hosts"][2]["admin"], admin.describe)
    assert "trust rotate" in refusal(admin, "members", "remove", "h3", "--force", status=0)
    stolen, old, unused, old_ring = using.identity(gone), authority(admin), admin.token(), using.ring(admin)
    away.cli("down")
    backup = trust_path(admin).read_bytes()

    with admin._connect() as connection:  # the command is interrupted before any other host has followed
        assert connection.request(ManageTrust(action="rotate"))["result"] is None
    new = authority(admin)
    os.kill(using.pid_of(admin, "router"), signal.SIGKILL)
    wait_until(lambda: authority(two) == new != old, two.describe, PATIENCE)
    wait_until(lambda: "repeat `appswitch trust rotate`" in str(admin.ask("status")["problems"]), admin.describe)
    lab.await_members([admin, two])
    assert "h4 was away, and must join again" in refusal(admin, "trust", "rotate", status=3)
    assert authority(admin) == new
    assert states(two) == {"h1": "enrolled", "h2": "enrolled", "h4": "away"}
    assert caller("repeats(held)") is caller("reaches('web')") is True
    assert not set(old_ring.secrets) & set(using.ring(two).secrets)
    assert using.identity(two).ledger.authority.network == stolen.ledger.authority.network
    admin.cli("tag", "web", "a=b", "--host", "h2")
    assert "has replaced" in refusal(two, "trust", "import", export)

    # With the old key, the removed admin certifies itself again, and announces an authority of its own.
    keys = new_keys("any")
    signer, book = signing.Signer(keys.secret), stolen.ledger
    book.add(
        book.certificate(
            stolen.admin, CertificateRequest("back", signer.public, signing.tunnel_key(keys.tunnel_secret)), ""
        )
    )
    keys.authority, keys.statements = book.authority.der, [*book.statements.values()]
    returned, everybody = HostCredentials("cluster", keys), {host.key for host in book.members.values()}
    rival = succession.next_ledger(
        book, Authority.create(signer, admin.ask("status")["cluster"]["label"]), signer, signer.public, everybody
    )
    takeover = {"successions": [succession.announce(book, stolen.admin, rival, "", "").statement]}
    takeover["statements"] = [*rival.statements.values(), statements.removal(stolen.admin, book.members["h1"].key)]

    async def sync(pin):
        async with tls.TlsTransport(returned, None).connect(book.members["h2"]) as link:
            return await link.ask({"op": "sync", "authority": pin, **takeover})

    assert gone.namespace.call(lambda: asyncio.run(sync(book.authority.pin)))["statements"] == []
    for pin in (rival.authority.pin, using.identity(two).ledger.authority.pin):
        with pytest.raises(signing.Untrusted, match="authority"):
            gone.namespace.call(lambda pin=pin: asyncio.run(sync(pin)))
    assert (authority(two), list(using.identity(two).ledger.members)) == (
        new,
        list(using.identity(admin).ledger.members),
    )

    assert "replaced while this host was away" in refusal(away, "up")
    away.cli("leave")
    assert "has replaced the token's authority" in refusal(away, "up", "--join", unused)
    assert [row["source"] for row in admin.cli("audit", "--action", "refused", "-o", "json")] == [away.address]
    join(away, admin.token())
    with closing(Table(f"{away.run_dir}/table", readonly=True)) as table:
        assert policy_heads.head_of(table).current  # the policy has a signature of the new authority
    recorded = [(row["action"], row["who"], row["source"]) for row in two.cli("audit", "-o", "json")]
    assert {(action, "root", "h1") for action in ("policy-applied", "removed", "authority-replaced")} <= {*recorded}

    # An admin that is restored from before the rotation has only the old key, and says so from its start.
    admin.cli("trust", "export", export := str(admin.base / "new.pem"))
    admin.cli("down", "--force")
    trust_path(admin).write_bytes(backup)
    admin.up()
    assert not admin.ask("trust-status")["hosts"][0]["admin"]
    assert authority(admin) == new
    admin.cli("trust", "import", export)
    admin.token()
