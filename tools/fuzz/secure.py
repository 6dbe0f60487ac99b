"""Fuzz targets for the parsers of a secure cluster. All keys are fixed, so that inputs are reproducible.

Some targets also sign their input, because a member can sign anything.
"""

import base64
import functools
import hashlib
import json
import os
import tempfile
from collections.abc import Callable, Iterator
from contextlib import suppress
from copy import copy
from typing import Any

import msgpack

from appswitch.cluster import replica, token, wire
from appswitch.cluster.replica import Replica
from appswitch.cluster.ring import Ring
from appswitch.control.errors import SwitchError
from appswitch.features.secure.files import trust_file
from appswitch.features.secure.files.trust_file import TrustState
from appswitch.features.secure.router import enrollment, tls
from appswitch.features.secure.router.identity import HostCredentials
from appswitch.features.secure.trust import certificates, issued_tokens, ledger, signing
from appswitch.features.secure.trust.certificates import Authority, CertificateRequest
from appswitch.features.secure.trust.ledger import HostEndpoint, Ledger
from appswitch.features.secure.trust.row_signatures import RowSignatures
from appswitch.features.secure.trust.signing import SIGNATURE_SIZE, STATEMENT, Signer, Untrusted
from appswitch.model.secure import tunnel

_ADMIN, _ME, _A, _B, _NEW = (Signer(bytes([number]) * 32) for number in range(1, 6))
_MEMBERS = {"me": _ME, "a": _A, "b": _B}
_AUTHORITY = Authority.create(_ADMIN, "fuzz")
_RING = Ring.initial(bytes(range(32)))
_TOKEN, _EXPIRED = b"t" * 32, b"x" * 32
_EPOCH = 1 << 32
#: Separates the parts of an input. It has three bytes, because keys and signatures may contain any single byte.
_SEP = b"\xc1\xc1\xc1"


def _request(name: str, signer: Signer) -> CertificateRequest:
    return CertificateRequest(name, signer.public, signing.tunnel_key(signer.secret))


def _founding_statements() -> list[bytes]:
    records = Ledger(_AUTHORITY)
    for number, (name, signer) in enumerate(_MEMBERS.items(), 1):
        records.add(records.certificate(_ADMIN, _request(name, signer), ""))
        records.add(records.endpoint_statement(signer, HostEndpoint(f"10.0.0.{number}", 7942, bytes(8), signer is _ME)))
    return list(records.statements.values())


_STATEMENTS = _founding_statements()
_CERTIFICATE = _AUTHORITY.issue(_ADMIN, _request("new", _NEW), "247.0.0.9", "0" * 12, 9)
_REQUEST = certificates.make_request(_NEW, "new", signing.tunnel_key(_NEW.secret))
#: Valid statements that are not yet in the ledger (the signed membership records) of `_identity`.
_UNSEEN = [
    ledger.certificate_statement(_CERTIFICATE),
    ledger.removal(_ADMIN, _B.public),
    ledger.stage_statement(_ADMIN, ledger.ENFORCED),
]


def _stored() -> TrustState:
    tokens = [[issued_tokens.digest_of(_TOKEN), 1e18, 1, "n*"], [issued_tokens.digest_of(_EXPIRED), 0.0, 0, "*"]]
    return TrustState("fuzz", _ME.secret, _ME.secret, _AUTHORITY.der, _ADMIN.secret, list(_STATEMENTS), tokens, 2)


_IDENTITY = HostCredentials("cluster.json", _stored())


def _identity() -> HostCredentials:
    """Return the credentials of the admin "me", with members "a" and "b". Copying avoids slow signature checks."""
    identity = copy(_IDENTITY)
    identity.tokens, identity.ledger = list(identity.tokens), copy(identity.ledger)
    identity.ledger.statements, identity.ledger._hosts = dict(identity.ledger.statements), dict(identity.ledger._hosts)
    identity.ledger._entries = {kind: dict(entries) for kind, entries in identity.ledger._entries.items()}
    return identity


def secure_token(data: bytes) -> None:
    """Fuzz a secure cluster's join token: as raw text, and as contents with a valid checksum."""
    whole = base64.b32encode(data + hashlib.sha256(data).digest()[:4]).decode().rstrip("=").lower()
    for body in (data.decode(errors="replace"), whole):
        with suppress(token.TokenError):
            found = token.decode(text := token.SECURE_PREFIX + body)
            assert token.encode(found) == "".join(text.split()).lower()
            assert len(found.pin) == len(_AUTHORITY.pin)


def certificate(data: bytes) -> None:
    """Fuzz the parsers of CA certificates, host certificates, certificate requests and exported authorities."""
    with suppress(Untrusted):
        other = Authority(data)
        assert (other.pin == _AUTHORITY.pin) == (data == _AUTHORITY.der)
        other.host(_CERTIFICATE)
        assert other.key == _AUTHORITY.key
    with suppress(Untrusted):
        _AUTHORITY.host(data)
        assert data == _CERTIFICATE, "an altered certificate was accepted"
    with suppress(Untrusted):
        assert certificates.read_request(data) == _request("new", _NEW)
    with suppress(Untrusted):
        assert _AUTHORITY.signer_from(data).secret == _ADMIN.secret


def ledger_statements(data: bytes) -> None:
    """Fuzz ledger statements from a sender that has no key."""
    ours = _identity().ledger
    ours.merge(data.split(_SEP))
    with suppress(Untrusted):
        ours.add(data)
    assert set(ours.statements.values()) <= {*_STATEMENTS, *_UNSEEN}, "an altered statement was accepted"


def ledger_signed(data: bytes) -> None:
    """Fuzz statements signed by member "a". They must not affect other members, and their order must not matter."""
    ours, theirs = _identity().ledger, _identity().ledger
    statements = [part + _A.sign(STATEMENT, part) for part in data.split(_SEP)[:8]]
    ours.merge(statements)
    assert ours.stage == ledger.ENROLLING
    assert not ours.burned_tokens()
    for name in ("me", "b"):
        assert name in ours.members
        assert ours.about(_MEMBERS[name].public) == theirs.about(_MEMBERS[name].public)
    endpoint = ours.endpoint(_A.public)
    assert endpoint is not None
    assert 0 < endpoint.port < 1 << 16
    assert set(endpoint.address) <= set("0123456789abcdef.:")
    assert not tunnel.is_tunnel_address(endpoint.address)
    theirs.merge(reversed(statements))
    assert theirs.digest == ours.digest


def enrollment_message(data: bytes) -> None:
    """Fuzz a TLS message from a host without a certificate: unchanged, and with a valid request or token added."""
    try:
        message = tls.decode(data)
    except Untrusted:
        return
    for key in message:
        with suppress(Untrusted):
            tls.byte_strings(message, key)
    variants = [message, {"request": _REQUEST} | message, {"token": _TOKEN} | message]
    if isinstance(name := message.get("name"), str):
        with suppress(ValueError):  # X.509 limits its length
            variants.append(message | {"request": certificates.make_request(_NEW, name, bytes(32))})
    for variant in variants:
        identity = _identity()
        before = identity.ledger.digest, identity.tokens
        try:
            enrollment.admit(identity, variant, _RING, ["new"])
        except Untrusted:
            assert (identity.ledger.digest, identity.tokens) == before
            continue
        [name] = identity.ledger.members.keys() - _MEMBERS.keys()
        assert name.isascii()
        assert name.isprintable()
        if variant.get("token") == _TOKEN:
            assert name[0] in "nN"
            assert [issued.uses for issued in identity.tokens] == [1, 0]
        else:
            assert (name, variant["key"]) == ("new", enrollment.proof_of(_RING.secret))


def _signatures(name: str) -> RowSignatures:
    keys = {host: signer.public for host, signer in _MEMBERS.items()}
    return RowSignatures(_MEMBERS.get(name, _NEW), keys.get, lambda *_: None)


def _replica(name: str) -> Replica:
    result = Replica(name, _EPOCH)
    result.signatures = _signatures(name)
    for host in _MEMBERS:
        result.alive(host)
    return result


@functools.cache
def _history(name: str) -> tuple[list[bytes], dict[tuple[int, int], wire.Rows]]:
    """Return a member's broadcasts followed by its full state, and its rows at each version."""
    author, payloads, rows = _replica(name), [], {(0, 0): wire.Rows()}
    changes: list[replica.Changes] = [{b"k": b"v", b"l": b"w"}, {b"k": None}, {b"m": b""}]
    for change in changes:
        payloads += author.change(change).broadcasts
        rows[author.version(name)] = author.rows(name)
    return [*payloads, author.states()], rows


def _signed_by_a(ours: Replica, data: bytes) -> Iterator[bytes]:
    """Yield the input as a change that "a" has validly signed, and then as a full state."""
    with suppress(wire.MalformedUpdate):
        kind, host, epoch, seq, part = wire.read_message(data)
        rows = {key: value for key, value in {**ours.last_rows(host), **dict(part)}.items() if value is not None}
        rows.pop(replica.SIGNATURE, None)
        signature = replica.SIGNATURE, _signatures("a").sign((epoch, seq), rows)
        yield wire.pack([kind, host, epoch, seq, [*part, signature]])
        yield wire.pack([[host, epoch, seq, [*rows.items(), signature]]])


def signed_rows(data: bytes) -> None:
    """Fuzz messages and states from member "a". It must not be able to alter others' rows or silence this host."""
    ours, table = _replica("me"), dict[bytes, bytes | None]()
    ours.change({b"own": b"row"})
    for part in data.split(_SEP)[:8]:
        for payload in (part, *_signed_by_a(ours, part)):
            for read in (ours.on_broadcast, ours.merge):
                with suppress(replica.MalformedUpdate):
                    written = read(payload).rows
                    assert written.keys() <= {"a", "b"}
                    table |= written.get("b", {})
        assert ours.rows("b") == _history("b")[1].get(ours.version("b")), "altered rows were accepted"
    assert {key: value for key, value in table.items() if value is not None} == ours.rows("b")
    other = _replica("other")
    other.merge(ours.states())
    for host in _MEMBERS:
        assert (other.version(host), other.rows(host)) == (ours.version(host), ours.rows(host))
    assert other.rows("me") == {b"own": b"row"}


def _document() -> dict[str, Any]:
    text = json.dumps({"format": 1} | vars(_stored()), default=lambda value: base64.b64encode(value).decode())
    return dict(json.loads(text))


def stored_trust(data: bytes) -> None:
    """Fuzz the file of a host's keys: the raw input, or a valid file with fields overridden by the input's JSON."""
    with suppress(ValueError, TypeError, RecursionError):
        data = json.dumps(_document() | json.loads(data)).encode()
    with tempfile.TemporaryDirectory() as folder:
        memory = os.path.join(folder, "cluster.json")
        with open(trust_file.path_beside(memory), "wb") as file:
            file.write(data)
        try:
            stored = trust_file.load(memory)
            assert stored is not None
            identity = HostCredentials(memory, stored)
        except SwitchError:
            return
    assert set(identity.ledger.statements.values()) <= set(_STATEMENTS), "an altered statement was accepted"
    assert identity.signer.public == _ME.public
    assert identity.admin is None or identity.admin.public == _AUTHORITY.key, "an altered key was accepted"
    with suppress(Untrusted):  # credentials that load must also be usable
        enrollment.admit(identity, {"request": _REQUEST, "token": _TOKEN}, _RING, [])


def _seeds() -> dict[Callable[[bytes], None], list[bytes]]:
    def pack(value: object) -> bytes:
        return bytes(msgpack.packb(value))

    of_a, of_b = _history("a")[0], _history("b")[0]
    # The algorithm that precedes the signature is outside the signed part.
    relabelled = _CERTIFICATE[:-68] + b"\x71" + _CERTIFICATE[-67:]
    damage = {"authority_secret": base64.b64encode(_A.secret).decode(), "tokens": [[1, 2, 3, 4]]}
    claims = [
        b"e" + pack([_A.public, 2, "10.0.0.9", 7942, bytes(8), True]),
        b"e" + pack([_A.public, 2, "fd00::9", 65534, b"", False, "more"]),
        b"e" + pack([_B.public, 2, "10.0.0.9", 7942, bytes(8), False]),
        b"r" + pack([_A.public]),
        *(statement[:-SIGNATURE_SIZE] for statement in _UNSEEN[1:]),
    ]
    return {
        secure_token: [
            b"\x01a" + bytes(32) + b"\x01\x04" + bytes(6) + _AUTHORITY.pin,
            token.encode(token.Token("a", _TOKEN, (("fd00::1", 7942),), _AUTHORITY.pin))[4:].encode(),
        ],
        certificate: [_AUTHORITY.der, _CERTIFICATE, _REQUEST, _AUTHORITY.export(_ADMIN), relabelled],
        ledger_statements: [*_UNSEEN, _STATEMENTS[-1], _SEP.join(_UNSEEN), ledger.certificate_statement(relabelled)],
        ledger_signed: [*claims, _SEP.join(claims)],
        enrollment_message: [
            pack({"op": "enroll", "request": _REQUEST, "token": _TOKEN}),
            pack({"token": _EXPIRED, "statements": [b"c"]}),
            pack({"token": _TOKEN, "name": "node-1"}),
            pack({"key": enrollment.proof_of(_RING.secret), "name": "A"}),
        ],
        signed_rows: [
            of_a[0],
            of_b[-1],
            _SEP.join(of_b),
            _SEP.join(reversed(of_b[:-1])),
            *(pack([wire.CHANGE, host, _EPOCH, 1, [[b"k", b"x"], [b"l", None]]]) for host in _MEMBERS),
            *(pack([wire.HEAD, "me", epoch, 1]) for epoch in (2 * _EPOCH, (1 << 63) - 1)),
        ],
        stored_trust: [json.dumps({key: value}).encode() for key, value in (*_document().items(), *damage.items())],
    }


#: The seed inputs of each target.
SEEDS = _seeds()
