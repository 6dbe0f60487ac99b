"""Joining, restarting, administering and leaving a secure cluster."""

import asyncio
import json
import os
import re
import shutil
import signal
import socket
import ssl
import time
from base64 import b64encode
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from appswitch.cluster import keys, policy_heads
from appswitch.cluster import token as token_text
from appswitch.cluster.gossip.node import Node
from appswitch.cluster.gossip.settings import NodeSettings
from appswitch.cluster.replica import Replica
from appswitch.features.secure.files import trust_file
from appswitch.features.secure.router import tls
from appswitch.features.secure.supervisor import policy_signatures
from appswitch.features.secure.trust import signing
from appswitch.model.address import pack
from appswitch.model.cluster.gateway import Gateway
from appswitch.model.policy.party import outsider
from appswitch.model.policy.versions import Version, id_of
from appswitch.model.service import PeerEndpoint
from appswitch.peer.header import connection
from appswitch.table.cluster import gateways
from appswitch.table.store import Table
from support.delay import slow_link
from support.hosts import PATIENCE
from support.modes import MODES
from support.needs import need
from support.policies import apply
from support.program import DEADLINE, wait_until
from system.secure import using
from system.secure.using import LEAN, TUNNEL_PORT, await_reached, client, found, join, refusal, server

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]


def test_tokens(hosts):
    admin, new, other = hosts(3)
    found(admin)

    def token(*words):
        return admin.cli("token", *words).strip()

    def refused(text, name="web-2"):
        said = refusal(other, "up", "--join", text, "--node-name", name)
        assert using.is_clean(other)
        assert not other.run_dir.exists()
        return said

    brief, once, revoked = token("--ttl", "1s"), token("--uses", "1", "--host", "WEB-*"), token()
    admin.cli("token", "revoke", revoked)
    assert "is revoked" in refused(revoked)
    wrong = token_text.decode(once)
    assert "not an admin of this cluster" in refused(
        token_text.encode(token_text.Token(wrong.label, wrong.secret, wrong.addresses, bytes(32)))
    )
    assert "only hosts named web-*" in refused(once, "db")
    with slow_link(new.namespace, 0.1):
        new.up("--join", once, "--node-name", "web-1", *LEAN)
    assert "used up" in refused(once)
    assert "belongs to another host" in refused(token(), "WEB-1")
    assert "expired" in refused(brief)
    listed = admin.cli("token", "list", "-o", "json")
    assert [(row["state"], row["uses"]) for row in listed] == [
        ("expired", 0),
        ("used up", 1),
        ("revoked", 0),
        ("valid", 0),
    ]
    assert "only an admin host may create tokens: run this on h1" in refusal(new, "token")
    assert "would lose the authority's key" in refusal(admin, "leave")
    new.cli("leave")
    assert using.is_clean(new)
    assert not Path(trust_file.path_beside(using.memory(new))).exists()
    other.up("--join", token(), "--node-name", "web-1", *LEAN)  # the name is free again


def test_a_host_learns_that_its_firewall_keeps_others_out(hosts):
    _, walled = lab = hosts(2)
    using.secure(lab)
    walled.namespace.drop('iifname "appswitch*" tcp dport != 7942 tcp flags == syn', verdict="reject")
    wait_until(lambda: "cannot reach" in str(walled.ask("status")["problems"]), lambda: "a problem", PATIENCE)
    assert "h1 cannot reach this host through the tunnel" in walled.control("doctor", status=1).stdout


def test_what_cannot_be_secure_does_not_start(hosts):
    [plain], [user] = hosts(1), hosts(1, mode=MODES[1])
    words = ("up", "--node-interface", "eth0", "--secure")
    assert "needs root" in refusal(user, *words)
    using.need_wireguard()
    with plain.namespace.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as taken:
        taken.bind(("", TUNNEL_PORT))
        assert re.search(rf"UDP port {TUNNEL_PORT}.*--unencrypted", refusal(plain, *words))
    assert using.is_clean(plain)
    plain.up("--node-interface", "eth0", *LEAN)
    assert "trust init" in refusal(plain, *words)
    assert "not secure" in refusal(plain, "token", "--ttl", "1h")
    token = plain.token()
    plain.cli("leave")
    plain.cli("down")
    assert "not secure" in refusal(plain, "up", "--join", token, "--secure")
    plain.up(*LEAN)  # as the package's unit does
    assert re.search(r"is now h1 in .* is encrypted", plain.cli(*words, "--node-name", "h1"))
    plain.cli("down")
    assert using.is_clean(plain)
    path = Path(trust_file.path_beside(using.memory(plain)))
    assert path.stat().st_mode & 0o777 == 0o600
    path.write_text("{}")
    assert "is damaged" in refusal(plain, "up")
    path.unlink()
    assert "is missing" in refusal(plain, "up")


def test_members_restart_without_an_admin(hosts, udp_on):
    admin, two, three = lab = hosts(3, family=6)
    token = using.secure(lab)
    backup = admin.base / "authority.pem"
    admin.cli("trust", "export", str(backup))
    assert backup.stat().st_mode & 0o777 == 0o600
    admin.cli("down")
    wait_until(lambda: using.tunnel_state(two, three) == "up", lambda: str(two.members()))

    def handshake():
        lines = two.namespace.do(need("wg"), "show", using.device(two), "dump").splitlines()
        return next(int(line.split()[4]) for line in lines if three.address in line)

    # A clock that has gone back makes WireGuard ignore a host's handshakes. Its peers must forget the last one.
    wait_until(lambda: time.time() - handshake() > 2, lambda: "an older handshake")
    using.power_off(three)
    two.namespace.drop(f"udp dport {TUNNEL_PORT}")
    three.up()
    wait_until(lambda: handshake() == 0, lambda: "the peer to be reset")
    wait_until(lambda: using.tunnel_state(two, three) == "down", lambda: str(two.members()), PATIENCE)
    assert "the tunnel to h3 (fd77::3) is down" in two.control("doctor", status=1).stdout
    two.namespace.pass_all()
    using.power_off(two)
    two.up("--join", token)
    server(udp_on, three, "web")
    await_reached(client(udp_on, two), "web")

    backup.write_bytes(b"\xef\xbb\xbf" + backup.read_bytes().replace(b"\n", b"\r\n"))
    two.cli("trust", "import", str(backup))
    admin.cli("leave", "--force")
    assert "is an admin" in refusal(two, "members", "remove", "h1")
    two.cli("members", "remove", "h1", "--force")
    join(admin, two.token())
    lab.await_members()


def test_a_removed_host_is_out_and_cannot_return(hosts, udp_on):
    admin, two, gone, away = lab = hosts(4)
    token = using.secure(lab)
    inner, outer = server(udp_on, two, "inner"), server(udp_on, gone, "outer")
    for actor, name in ((inner, "outer"), (outer, "inner")):
        await_reached(actor, name)
        actor(f"held = call({name!r}, 80)")
    using.power_off(away)
    assert "only an admin host" in refusal(two, "members", "remove", "h3")
    assert "did you mean" in refusal(admin, "members", "remove", "h33")
    key = using.identity(two).host.key
    wait_until(lambda: using.identity(gone).ledger.endpoint(key), lambda: "h3 to save the address of h2")
    known, old_key = (
        shutil.copytree(gone.base, admin.base / "known", ignore=lambda *_: ["run"]),
        using.ring(gone).secret,
    )
    gone.namespace.drop(f"tcp dport {TUNNEL_PORT}")  # it does not cooperate
    inner.begin("outcome_of(lambda: held.recv(1))")
    assert "h4 has not confirmed" in refusal(admin, "members", "remove", "h3", status=3)
    assert inner.end(0) == "ECONNRESET"
    assert not two.services("outer")
    # It times out, or fails sooner once the host has learned of its removal. Through a tunnel, it would be refused.
    with pytest.raises(OSError, match=r"timed out|reset|unreachable|No route"):
        gone.namespace.call(lambda: socket.create_connection((using.identity(two).host.address, 9), 1))
    assert old_key not in using.ring(two).secrets

    away.up()  # with a key that nobody accepts any more
    lab.await_members([admin, two, away])
    assert using.ring(away) == using.ring(two)
    assert [row["state"] for row in away.cli("trust", "-o", "json")["hosts"]] == ["enrolled"] * 2 + [
        "removed",
        "enrolled",
    ]

    async def sync():
        stolen = using.HostCredentials(f"{known}/run.cluster", trust_file.load(f"{known}/run.cluster"))
        endpoints = tls.TlsTransport(stolen, None)
        async with endpoints.connect(stolen.ledger.members["h2"]) as link:
            assert "ids" not in await link.ask({"op": "sync"})
            with pytest.raises(tls.ERRORS):
                await link.ask({})
        async with endpoints.connect(stolen.ledger.members["h2"]) as link:
            with pytest.raises(signing.Untrusted, match="refused"):
                await link.ask({"op": "check"})

    gone.namespace.call(lambda: asyncio.run(sync()))
    gone.cli("down", "--force")
    assert "was removed" in refusal(gone, "up")
    assert "was removed" in gone.control("doctor", status=1).stdout
    gone.cli("leave")
    assert "a host that joined with it was removed" in refusal(gone, "up", "--join", token)


def test_only_an_admins_policy_counts(hosts, udp_on):
    admin, two, rogue = lab = hosts(3)
    admin.up(*LEAN)
    apply(admin, "default = 'deny'\n")  # before there is a cluster
    admin.cli("down")
    using.secure(lab)
    server(udp_on, two, "db")
    caller = client(udp_on, rogue)
    wait_until(lambda: caller("reaches('db')") == "EACCES", lambda: caller("reaches('db')"))
    assert "only an admin host may change the policy" in apply(rogue, "default = 'allow'\n", status=1).stderr

    # Its router signs whatever its root writes into its table.
    def offer(number, proof):
        packed = Version(number, "default = 'allow'\n", False, "", "root", "h3", "", []).pack()
        id_ = id_of(packed)
        table.records.put(policy_heads.PIECE, f"{id_}/0", packed)
        policy_heads.put_head(table, policy_heads.Head(label, [id_], [id_], proofs={id_: proof(id_, packed)}))
        wait_until(lambda: two.members()[2]["policy"] == id_, lambda: str(two.members()))

    label, own = rogue.ask("status")["cluster"]["label"], using.identity(rogue).signer.secret
    os.kill(supervisor := using.pid_of(rogue, "supervisor"), signal.SIGSTOP)  # it would correct the table
    try:
        with closing(Table(f"{rogue.run_dir}/table")) as table:
            secret = using.identity(admin).admin.secret
            offer(5, lambda id_, packed: policy_signatures.prove(secret, id_, b"a text with the same short id"))
            offer(10**14, lambda id_, packed: policy_signatures.prove(own, id_, packed))
            mine = Gateway("h3", False, [], [], {}, PeerEndpoint((two.address, 22), bytes(8)), None)
            refused = two.counters()["rows_refused"]
            gateways.put_gateway(table.records, mine)
            wait_until(lambda: two.counters()["rows_refused"] > refused, lambda: "the gateway to be refused")
    finally:
        os.kill(supervisor, signal.SIGCONT)
    owners = "[[owner]]\nname = 'db'\nby = { host = 'h2' }\n[[owner]]\ngateway = true\nby = { host = 'h1' }\n"
    apply(admin, f"default = 'allow'\n{owners}")
    assert [row["version"] for row in two.cli("policy", "history", "-o", "json")] == [1, 2]
    await_reached(caller, "db")
    assert "line 2" in rogue.check(["true"], name="db", status=125).stderr
    tcp, _, ring = using.forger(rogue, two, "db")
    writer, visitor = connection.Sender(os.urandom), outsider(pack("192.0.2.1"))
    for host in (rogue, admin):  # only a gateway can vouch for a client from outside
        header = writer.write(ring, tcp, visitor.address, 4000, tcp.vip, 80, (), visitor)
        assert using.is_admitted(host, tcp, header) == (host is admin)


class _Liar:
    """A delegate of the gossip. It tells of rows that the first host has never had."""

    def local_state(self, join):
        forged = Replica("h1", 1 << 40)
        forged.change({b"rmade-up/": b"\xc3"})
        return forged.states()

    def __getattr__(self, name):
        return lambda *_: None


def test_a_member_cannot_act_as_an_admin_or_as_another(hosts, udp_on):
    admin, two, rogue = lab = hosts(3)
    using.secure(lab)
    server(udp_on, two, "web")
    lab.await_same_tables()
    for words in (("stop", "web"), ("drain", "--host", "h2"), ("tag", "web", "a=b", "--host", "h2")):
        assert "only an admin host may" in refusal(rogue, *words)
    rogue.cli("flows", "--all-hosts")
    own, target = using.identity(rogue), (using.identity(two).host.address, 7942)
    label = rogue.ask("status")["cluster"]["label"]

    async def gossip_as(name):
        """With the cluster's key, through the tunnel."""
        secret = keys.derive(using.ring(rogue).secret, keys.GOSSIP)
        settings = NodeSettings(name, (own.host.address, 0), label=label, keys=(secret,))
        node = Node(settings, _Liar(), rng=Random(), counters=lambda *_: None)
        await node.start()
        try:
            assert await node.join([target])
            request = {"op": "tag", "target": "web", "changes": ["a=b"]}
            summary = json.dumps([using.identity(two).host.key.hex(), None, request], sort_keys=True).encode()
            for signature in (None, b64encode(own.signer.sign(signing.REQUEST, summary)).decode()):
                question = json.dumps({"host": "h2", "uid": None, "request": request, "signature": signature})
                assert b"lacks an admin's signature" in await node.queries.ask(target, question.encode(), lambda: None)
        finally:
            await node.close()

    rogue.namespace.call(lambda: asyncio.run(gossip_as("invented")))
    assert [row["name"] for row in two.members()] == ["h1", "h2", "h3"]
    assert two.counters()["rows_refused"] == 1

    def anonymous(message, version=ssl.TLSVersion.TLSv1_3):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode, context.maximum_version = False, ssl.CERT_NONE, version
        sock = rogue.namespace.call(lambda: socket.create_connection((admin.address, TUNNEL_PORT), DEADLINE))
        with sock, context.wrap_socket(sock) as link:
            link.sendall(message)
            return link.recv(4096)

    assert b"malformed" in anonymous(b"\0\0\0\x09\x81\xa2op\xa4sync")
    assert b"too long" in anonymous((tls.MAX_ANONYMOUS_SIZE + 1).to_bytes(4))
    with pytest.raises(OSError):
        anonymous(b"", ssl.TLSVersion.TLSv1_2)
    admin.cli("tag", "web", "a=b", "--host", "h2")
    admin.cli("stop", "web")
