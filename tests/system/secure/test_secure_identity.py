"""No command destroys a host's identity by accident."""

import asyncio
import json
import shutil
import socket
from pathlib import Path

import pytest

from appswitch.features.secure.files import trust_file
from appswitch.features.secure.router import tls
from appswitch.features.secure.trust.signing import Untrusted
from support.hosts import PATIENCE
from support.program import wait_until
from system.secure import using
from system.secure.using import LEAN, TUNNEL_PORT, await_reached, client, found, join, refusal, server

pytestmark = pytest.mark.slow


def files(host):
    return [Path(using.memory(host)), Path(trust_file.path_beside(using.memory(host)))]


def copy_disk(original, clone, **changes):
    for source, target in zip(files(original), files(clone), strict=True):
        shutil.copy(source, target)
    files(clone)[0].write_text(json.dumps(json.loads(files(clone)[0].read_text()) | changes))


def await_problem(host, text):
    wait_until(lambda: text in str(host.ask("status")["problems"]), host.describe, PATIENCE)


def test_a_join_replaces_an_identity_only_if_it_succeeds(hosts, udp_on):
    admin, mover = lab = hosts(2)
    lab.at_once(found)
    revoked, once = admin.token(), admin.cli("token", "--uses", "1").strip()
    admin.cli("token", "revoke", admin.cli("token", "list", "-o", "json")[0]["id"])
    mover.cli("down")
    before = [path.read_bytes() for path in files(mover)]
    assert "is revoked" in refusal(mover, "up", "--join", revoked, "--node-name", "h2")
    with mover.namespace.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as taken:
        taken.bind(("", TUNNEL_PORT))  # this join fails after the admin has issued a certificate
        assert f"port {TUNNEL_PORT}" in refusal(mover, "up", "--join", once, "--node-name", "h2")
    assert [path.read_bytes() for path in files(mover)] == before
    join(mover, once)
    assert mover.cli("trust", "-o", "json")["authority"] == admin.cli("trust", "-o", "json")["authority"]
    assert not list(mover.base.glob("*.joining"))

    # All addresses change at once.
    for host in lab:
        host.cli("down")
        host.namespace.ip("address flush dev eth0")
        host.namespace.ip(f"address add 10.77.0.{100 + host.number}/24 dev eth0")
    lab.at_once(lambda host: host.up())
    mover.cli("join", admin.token())
    server(udp_on, admin, "db")
    caller = client(udp_on, mover)
    await_reached(caller, "db")

    # A host that leaves without reaching anybody says what is left to do.
    admin.namespace.drop(f"tcp dport {TUNNEL_PORT}", verdict="reject with tcp reset")
    assert "`appswitch members remove h2`" in mover.control("leave", status=0).stdout


def test_a_clone_is_reported_and_leaves_without_the_original(hosts, udp_on):
    admin, original, clone = lab = hosts(3)
    found(admin)
    join(original, admin.token())
    db, caller = server(udp_on, original, "db"), client(udp_on, admin)
    await_reached(caller, "db")

    def state():
        return admin.cli("trust", "-o", "json")["hosts"][1]["state"]

    async def report_a_clone():
        transport = tls.TlsTransport(using.identity(admin), None)
        async with transport.connect_at(original.address, TUNNEL_PORT) as link:
            await link.ask({"op": "clone", "run": b"other"})

    with pytest.raises(Untrusted, match="refused"):  # it takes the host's own key
        admin.namespace.call(lambda: asyncio.run(report_a_clone()))
    copy_disk(original, clone)
    assert f"at {original.address}, already runs as h2" in refusal(clone, "up", *LEAN)
    await_problem(original, f"a clone of this host, at {clone.address}")
    assert caller("reaches('db')") is True
    assert "members remove h2` on an admin host, unless" in clone.control("leave", status=0).stdout

    # A clone that cannot reach the original starts. Nothing in its files tells it apart.
    copy_disk(original, clone, machine="")
    original.namespace.drop(f"ip saddr {clone.address} tcp dport {TUNNEL_PORT}", verdict="reject with tcp reset")
    clone.up()
    lab.heal()
    await_problem(original, f"another host, at {clone.address}, runs with the same keys")
    await_problem(clone, f"another host, at {original.address}, runs with the same keys")
    assert "stays valid for the other machine" in clone.control("leave", status=0).stdout
    await_reached(caller, "db")
    assert state() == "enrolled"

    # A clone whose original is down is known by its machine.
    db.close()
    membership = files(original)[0].read_bytes()
    files(original)[0].unlink()  # only `leave` gives up a certificate
    original.cli("down")
    files(original)[0].write_bytes(membership)
    clone.cli("down")
    copy_disk(original, clone)
    clone.up()
    assert "stays valid for the other machine" in clone.control("leave", status=0).stdout
    original.up()
    assert state() == "enrolled"
    assert original.control("leave", status=0).stdout.strip().endswith("has left its cluster.")
    assert state() == "removed"
