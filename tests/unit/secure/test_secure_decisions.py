"""Certificates, statements, tokens and signed rows: what is believed, and from whom."""

import os
from random import Random

import msgpack
import pytest
from cryptography import x509

from appswitch.cluster import token as token_text
from appswitch.cluster.replica import SIGNATURE, Replica
from appswitch.cluster.ring import Ring
from appswitch.features.secure.router import enrollment
from appswitch.features.secure.router.identity import HostCredentials, new_keys
from appswitch.features.secure.trust import certificates, issued_tokens, ledger
from appswitch.features.secure.trust.certificates import Authority, CertificateRequest
from appswitch.features.secure.trust.ledger import ENFORCED, HostEndpoint, Ledger
from appswitch.features.secure.trust.row_signatures import RowSignatures
from appswitch.features.secure.trust.signing import Signer, Untrusted
from appswitch.model.secure import tunnel
from appswitch.util import release

PLACE = HostEndpoint("10.0.0.1", 7942, b"session", False)


class Cluster:
    def __init__(self, *names):
        self.admin = Signer.generate()
        self.ledger = Ledger(Authority.create(self.admin, "test"))
        self.hosts = {name: self.certify(self.ledger, name) for name in names}

    def certify(self, book, name, token=""):
        signer = Signer.generate()
        book.add(book.certificate(self.admin, CertificateRequest(name, signer.public, os.urandom(32)), token))
        return signer

    def copy(self):
        book = Ledger(self.ledger.authority)
        book.merge(self.ledger.statements.values())
        return book


def test_certificates_hold_whatever_the_clock_says():
    cluster = Cluster("a")
    for der in (cluster.ledger.authority.der, cluster.ledger.members["a"].der):
        assert b"500101000000Z" in der
        assert b"99991231235959Z" in der
        assert x509.load_der_x509_certificate(der).signature_hash_algorithm is None  # Ed25519


def test_only_its_author_can_make_a_statement():
    cluster, other = Cluster("a", "b"), Cluster("c")
    a, b = cluster.hosts.values()
    book, stranger = cluster.ledger, Signer.generate()
    for_b = book.endpoint_statement(b, PLACE)
    forged = [
        *other.ledger.statements.values(),
        book.certificate(a, CertificateRequest("c", stranger.public, os.urandom(32)), ""),
        ledger.certificate_statement(book.authority.der),
        ledger.removal(a, b.public),
        ledger.removal(stranger, stranger.public),
        ledger.stage_statement(a, ENFORCED),
        for_b[:-64] + a.sign(b"appswitch statement 1\0", for_b[:-64]),
        book.endpoint_statement(stranger, PLACE),
        book.endpoint_statement(a, PLACE._replace(address="10.0.0.1\nAllowedIPs=0.0.0.0/0")),
        book.endpoint_statement(a, PLACE._replace(address="fe80::1%\nAllowedIPs=0.0.0.0")),
        book.endpoint_statement(a, PLACE._replace(address=book.members["b"].address)),
        book.endpoint_statement(a, PLACE._replace(session=bytes(4000))),
    ]
    for number, statement in enumerate(forged):
        assert book.merge([statement]) == (False, 1), number
    assert book.merge([for_b, ledger.removal(a, a.public), ledger.stage_statement(cluster.admin, ENFORCED)]) == (
        True,
        0,
    )
    assert (list(book.members), book.stage, book.endpoint(b.public)) == (["b"], ENFORCED, PLACE)


@pytest.mark.parametrize("seed", range(5))
def test_ledgers_converge_in_any_order(seed):
    """Two admins that cannot reach each other certify, move and remove hosts."""
    random, cluster = Random(seed), Cluster("a")
    everything = []
    for book in (cluster.copy(), cluster.copy()):
        for name in random.sample("bcdefg", 4):
            signer = cluster.certify(book, name)
            for port in range(1, random.randrange(4)):
                book.add(statement := book.endpoint_statement(signer, PLACE._replace(gossip_port=port)))
                everything.append(statement)
            everything += [ledger.removal(by, signer.public) for by in (signer, cluster.admin) if random.random() < 0.3]
        everything += book.statements.values()
    results = set()
    for _ in range(4):
        book = Ledger(cluster.ledger.authority)
        for _ in range(2):  # a statement that comes before its certificate is sent again
            for statement in random.sample(everything, len(everything)):
                book.merge([statement])
        results.add((book.digest, tuple(book.members.items())))
    assert len(results) == 1
    assert not any(book.is_removed(host.key) for host in book.members.values())


def test_a_name_an_address_and_a_tunnel_key_belong_to_one_host():
    cluster = Cluster("a")
    book, a = cluster.ledger, cluster.ledger.members["a"]
    for request in (CertificateRequest("A", bytes(32), bytes(32)), CertificateRequest("b", bytes(32), a.tunnel_key)):
        with pytest.raises(Untrusted, match="belongs to another host"):
            book.certificate(cluster.admin, request, "")
    for name, address, key in (("A", "247.0.0.1", b"1"), ("b", a.address, b"2"), ("c", "247.0.0.2", a.tunnel_key)):
        request = CertificateRequest(name, Signer.generate().public, key.ljust(32))
        book.add(ledger.certificate_statement(book.authority.issue(cluster.admin, request, address, "", 9)))
    assert book.members == {"a": a}
    assert tunnel.free_address(a.key, {a.address}) != a.address


def test_tokens():
    secret = os.urandom(16)
    token = issued_tokens.IssuedToken(issued_tokens.digest_of(secret), expires=100.0, max_uses=2, hosts="web-*")

    def admits(token, secret=secret, name="Web-1", now=99.0, burned=(), again=False):
        try:
            return issued_tokens.admitting_token([token], secret, name, now, burned, is_retry=again) == token
        except Untrusted as error:
            return str(error)

    assert admits(token) is admits(token._replace(uses=2), again=True) is True
    assert "does not know" in admits(token, secret=bytes(16))
    assert "expired" in admits(token, now=100.0, again=True)
    assert "used up" in admits(token._replace(uses=2))
    assert "revoked" in admits(token._replace(revoked=True), again=True)
    assert "was removed" in admits(token, burned=[token.id], again=True)
    assert "only hosts named web-*" in admits(token, name="db")
    with pytest.raises(Untrusted, match="256 valid tokens"):
        issued_tokens.with_token([token] * issued_tokens.MAX_TOKENS, token, 99.0, ())
    text = token_text.encode(whole := token_text.Token("label", secret, (("fd00::1", 7942),), bytes(range(32))))
    assert token_text.decode(f" {text.upper()}\r\n") == whole
    with pytest.raises(token_text.TokenError):
        token_text.decode(text.replace("as2-", "as1-"))


def test_what_an_admin_refuses_to_certify(tmp_path):
    admin, keys = (
        HostCredentials.create_authority(f"{tmp_path}/cluster", new_keys("test"), "a"),
        Ring.initial(bytes(32)),
    )
    signer, proof = Signer.generate(), enrollment.proof_of(keys.secret)
    request = certificates.make_request(signer, "b", bytes(32))

    def refused(reason, request=request, **fields):
        with pytest.raises(Untrusted, match=reason):
            enrollment.admit(admin, {"request": request, "release": release.NUMBER, **fields}, keys, ["b", "c", "b c"])

    refused("only by a token")
    refused("does not have the cluster's key", key=bytes(32))
    refused("only by a token", certificates.make_request(signer, "absent", bytes(32)), key=proof)
    refused("cannot be a host's name", certificates.make_request(signer, "b c", bytes(32)), key=proof)
    refused("not signed by its key", request.replace(signer.public, Signer.generate().public), key=proof)
    enrollment.admit(admin, {"request": request, "release": release.NUMBER, "key": proof}, keys, ["b"])
    refused("certified as b before", certificates.make_request(signer, "c", bytes(32)), key=proof)
    admin.ledger.add(ledger.removal(admin.admin, signer.public))
    refused("certified as b before", key=proof)
    admin.ledger.add(ledger.stage_statement(admin.admin, ENFORCED))
    refused("only by a token", certificates.make_request(Signer.generate(), "c", b"c" * 32), key=proof)
    with pytest.raises(Untrusted, match="another cluster"):
        admin.ledger.authority.signer_from(admin.ledger.authority.export(signer))


def replica(cluster, name, signer=None, epoch=1):
    made = Replica(name, epoch)
    keys = {host: its.public for host, its in cluster.hosts.items()}
    made.signatures = RowSignatures(signer or cluster.hosts[name], keys.get, lambda *_: None)
    for host in keys:
        made.alive(host)
    return made


def test_a_host_cannot_speak_for_another():
    cluster = Cluster("a", "b", "c")
    author, relay, reader = (replica(cluster, name) for name in "abc")
    first, second, third = (author.change({key: b"true"}).broadcasts[0] for key in (b"1", b"2", b"3"))
    liar = replica(cluster, "a", cluster.hosts["b"])
    lies = [liar.change({key: b"evil"}).broadcasts[0] for key in (b"1", b"2", b"3")]
    kind, host, epoch, seq, changes = msgpack.unpackb(first)
    unsigned = msgpack.packb([kind, host, epoch, seq, [item for item in changes if item[0] != SIGNATURE]])
    for lie in (lies[0], first.replace(b"true", b"evil"), unsigned, msgpack.packb([kind, host, 7, seq, changes])):
        assert not reader.on_broadcast(lie).broadcasts
    reader.merge(liar.states())
    assert reader.rows("a") == {}
    reader.on_broadcast(first)
    reader.on_broadcast(lies[2])  # too early to be checked
    reader.on_broadcast(second)
    assert reader.rows("a") == {b"1": b"true", b"2": b"true"}
    for change in (first, third, second):
        relay.on_broadcast(change)
    reader.merge(relay.states().replace(b"true", b"evil"))
    assert len(reader.rows("a")) == 2
    reader.merge(relay.states())
    assert reader.rows("a") == author.rows("a")
    reader.merge(Replica("unknown", 1).states())
    author.on_peer_versions(
        {"a": replica(cluster, "a", epoch=1 << 40).packed_version("a")}
    )  # it outdoes a former life, and signs that
    reader.merge(author.states())
    assert reader.version("a") == author.version("a") > (1 << 40, 0)
    author.starts, before = 1, author.version("a")
    author.on_peer_versions(
        {"a": replica(cluster, "a", epoch=1 << 60).packed_version("a")}
    )  # no next start could outdo that
    assert author.version("a") == before
