"""The membership ledger of a secure cluster: signed statements that any host can relay, and that merge in any order.

A statement is one byte for its kind, followed by:

    certificate   a host's certificate, in DER
    endpoint      [key, number, address, gossip port, session, is admin, probe port], signed by that host;
                  the highest number wins
    removal       [key], signed by the authority, or by that host when it leaves
    stage         [stage], signed by the authority; the highest wins

The lists are MessagePack, followed by a signature of all preceding bytes. A host is identified by its Ed25519 key.
"""

from __future__ import annotations

import hashlib
import ipaddress
from collections.abc import Iterable
from typing import Any, NamedTuple

import msgpack

from appswitch.model import tunnel
from appswitch.trust.certificates import Authority, CertificateRequest, CertifiedHost
from appswitch.trust.signing import SIGNATURE_SIZE, STATEMENT, Signer, Untrusted, is_signed

#: The stages of securing a cluster: hosts get certificates; traffic uses the tunnel; other traffic is rejected.
ENROLLING, ENCRYPTING, ENFORCED = range(3)
STAGES = ("enrolling", "encrypting", "enforced")
MAX_STATEMENT = 2048
_CERTIFICATE, _ENDPOINT, _REMOVAL, _STAGE = b"c", b"e", b"r", b"s"
_ID_SIZE = 12


class HostEndpoint(NamedTuple):
    """A host's address outside the tunnel. `session` changes whenever its WireGuard device has lost its state."""

    address: str
    gossip_port: int
    session: bytes
    is_admin: bool
    #: The port inside the tunnel at which the host answers probes, or 0 if it runs 0.3.0.
    probe_port: int = 0

    @property
    def port(self) -> int:
        """The host's WireGuard port."""
        return tunnel.port_beside(self.gossip_port)


class _Entry(NamedTuple):
    """A verified statement. Of two about the same subject, the one with the greater (rank, statement) wins."""

    rank: int  # by kind: the negated serial, the endpoint's number, the stage, or 1 for a removal by an admin
    statement: bytes
    value: Any


class Ledger:
    """The current statements of one cluster, and the membership that follows from them."""

    def __init__(self, authority: Authority) -> None:
        self.authority = authority
        #: By kind, then by subject: a host's key, or b"" for the stage.
        self._entries: dict[bytes, dict[bytes, _Entry]] = {_CERTIFICATE: {}, _REMOVAL: {}, _ENDPOINT: {}, _STAGE: {}}
        #: The current statements, by id.
        self.statements: dict[bytes, bytes] = {}
        self._members: dict[str, CertifiedHost] | None = None
        self._digest = b""

    @property
    def stage(self) -> int:
        entry = self._entries[_STAGE].get(b"")
        return min(entry.rank, ENFORCED) if entry else ENROLLING

    @property
    def digest(self) -> bytes:
        """A hash of all current statements, with which two hosts compare their ledgers."""
        self._digest = self._digest or hashlib.sha256(b"".join(sorted(self.statements))).digest()
        return self._digest

    @property
    def members(self) -> dict[str, CertifiedHost]:
        """The members by name. If two admins certified the same name, address or tunnel key, the lower serial wins."""
        if self._members is None:
            self._members = {}
            taken: set[object] = set()
            for host in sorted(self.certified(), key=lambda host: (host.serial, host.key)):
                claims = {("name", host.name.lower()), host.address, host.tunnel_key}
                if not self.is_removed(host.key) and taken.isdisjoint(claims):
                    self._members[host.name] = host
                    taken |= claims
        return self._members

    def certified(self) -> list[CertifiedHost]:
        """Return all certified hosts, including removed ones."""
        return [entry.value for entry in self._entries[_CERTIFICATE].values()]

    def host(self, key: bytes) -> CertifiedHost | None:
        entry = self._entries[_CERTIFICATE].get(key)
        return entry.value if entry else None

    def is_member(self, key: bytes) -> bool:
        return (host := self.host(key)) is not None and self.members.get(host.name) is host

    def is_removed(self, key: bytes) -> bool:
        return key in self._entries[_REMOVAL]

    def endpoint(self, key: bytes) -> HostEndpoint | None:
        entry = self._entries[_ENDPOINT].get(key)
        return entry.value if entry else None

    def announcements(self, key: bytes) -> int:
        """Return the number of a host's latest endpoint statement, or 0."""
        entry = self._entries[_ENDPOINT].get(key)
        return entry.rank if entry else 0

    def about(self, key: bytes) -> list[bytes]:
        return [entries[key].statement for entries in self._entries.values() if key in entries]

    def burned_tokens(self) -> set[str]:
        """Return the ids of the tokens that are compromised, because an admin removed a host that joined with them."""
        removed_by_admin = (key for key, entry in self._entries[_REMOVAL].items() if entry.rank)
        return {self._entries[_CERTIFICATE][key].value.token for key in removed_by_admin}

    def merge(self, statements: Iterable[bytes]) -> tuple[bool, int]:
        """Add statements, certificates first. Return whether any was new, and how many were refused."""
        changed, refused = False, 0
        for statement in sorted(statements, key=lambda each: each[:1] != _CERTIFICATE):
            try:
                changed |= self.add(statement)
            except Untrusted:
                refused += 1
        return changed, refused

    def add(self, statement: bytes) -> bool:
        """Add a statement, and return whether it changed the ledger. Raises Untrusted if it is invalid."""
        if id_of(statement) in self.statements:
            return False
        subject, entry = self._check(statement)
        kind = statement[:1]
        if (before := self._entries[kind].get(subject)) is not None:
            if (before.rank, before.statement) > (entry.rank, entry.statement):
                return False
            del self.statements[id_of(before.statement)]
        self._entries[kind][subject], self.statements[id_of(statement)] = entry, statement
        self._digest = b""
        if kind in (_CERTIFICATE, _REMOVAL):
            self._members = None
        return True

    def _check(self, statement: bytes) -> tuple[bytes, _Entry]:
        """Verify a statement, and return its subject and entry. Raises Untrusted."""
        if len(statement) > MAX_STATEMENT:
            raise Untrusted("a statement is too long")
        if statement[:1] == _CERTIFICATE:
            host = self.authority.host(statement[1:])
            return host.key, _Entry(-host.serial, statement, host)
        signed, signature = statement[:-SIGNATURE_SIZE], statement[-SIGNATURE_SIZE:]

        def is_signed_by(key: bytes) -> bool:
            return is_signed(key, STATEMENT, signed, signature)

        match signed[:1], _unpack(signed[1:]):
            case b"s", [int(stage), *_] if is_signed_by(self.authority.key):
                return b"", _Entry(stage, statement, None)
            case b"r", [bytes(key), *_] if self.host(key) and (
                (by_admin := is_signed_by(self.authority.key)) or is_signed_by(key)
            ):
                return key, _Entry(by_admin, statement, None)
            case b"e", [bytes(key), int(number), str(address), int(port), bytes(session), bool(is_admin), *more] if (
                self.host(key)
                and number < 1 << 62
                and _is_endpoint(address, port, self.authority)
                and is_signed_by(key)
            ):
                probe_port = more[0] if more and type(more[0]) is int and 0 < more[0] < 1 << 16 else 0
                return key, _Entry(number, statement, HostEndpoint(address, port, session, is_admin, probe_port))
        raise Untrusted("a statement is malformed, or not signed by its author")

    # Creating statements, which the caller then adds

    def certificate(self, signer: Signer, request: CertificateRequest, token: str) -> bytes:
        """Issue a certificate and return its statement. Raises Untrusted if a member has the name or the tunnel key."""
        for host in self.members.values():
            if host.name.lower() == request.name.lower() or host.tunnel_key == request.tunnel_key:
                raise Untrusted(
                    f"the name {host.name} belongs to another host: choose another with --node-name, or run "
                    f"`appswitch members remove {host.name}` on an admin host"
                )
        hosts = self.certified()
        address = tunnel.free_address(request.key, {host.address for host in hosts}, self.authority.network)
        if address is None:
            raise Untrusted(
                f"the tunnel's range {self.authority.network} has no free address: create a cluster with a larger "
                "--tunnel-range"
            )
        serial = 1 + max((host.serial for host in hosts), default=1)
        return certificate_statement(self.authority.issue(signer, request, address, token, serial))

    def endpoint_statement(self, signer: Signer, endpoint: HostEndpoint) -> bytes:
        return _sign(signer, _ENDPOINT, [signer.public, self.announcements(signer.public) + 1, *endpoint])


def certificate_statement(der: bytes) -> bytes:
    return _CERTIFICATE + der


def removal(signer: Signer, key: bytes) -> bytes:
    return _sign(signer, _REMOVAL, [key])


def stage_statement(signer: Signer, stage: int) -> bytes:
    return _sign(signer, _STAGE, [stage])


def id_of(statement: bytes) -> bytes:
    return hashlib.sha256(statement).digest()[:_ID_SIZE]


def _sign(signer: Signer, kind: bytes, fields: list[object]) -> bytes:
    signed: bytes = kind + msgpack.packb(fields)
    return signed + signer.sign(STATEMENT, signed)


def _unpack(data: bytes) -> object:
    try:
        return msgpack.unpackb(data)
    except Exception:  # msgpack raises many unrelated types
        return None


def _is_endpoint(address: str, gossip_port: int, authority: Authority) -> bool:
    """Validate an endpoint strictly, because it goes into WireGuard's configuration as text."""
    try:
        is_plain = str(ipaddress.ip_address(address)) == address and "%" not in address
    except ValueError:
        return False
    is_outside = not tunnel.is_tunnel_address(address, authority.network)
    return is_plain and is_outside and type(gossip_port) is int and 0 < gossip_port < 65535
