"""The membership ledger of a secure cluster: signed statements that any host can relay, and that merge in any order.

statements.py has their format. Of a host's endpoints, of the stages and of the proposals, the highest number wins. A
checkpoint deletes the certificates that it covers, with all statements about their hosts, and keeps them out for good.
"""

import hashlib
import ipaddress
from collections.abc import Iterable
from typing import Any, NamedTuple

from appswitch.features.secure.trust.certificates import Authority, CertificateRequest, CertifiedHost
from appswitch.features.secure.trust.signing import Signer, Untrusted
from appswitch.features.secure.trust.statements import (
    CERTIFICATE,
    CHECKPOINT,
    ENDPOINT,
    PROPOSAL,
    REMOVAL,
    REVOCATION,
    STAGE,
    Checkpoint,
    HostRemoval,
    RotationProposal,
    fields_of,
    id_of,
    is_signed_by,
    sign,
)
from appswitch.features.secure.trust.statements import HostEndpoint as HostEndpoint
from appswitch.features.secure.trust.statements import certificate_statement as certificate_statement
from appswitch.features.secure.trust.statements import removal as removal
from appswitch.features.secure.trust.statements import stage_statement as stage_statement
from appswitch.model.secure import tunnel
from appswitch.util import previous_release

#: The stages of securing a cluster: hosts get certificates; traffic uses the tunnel; other traffic is rejected.
ENROLLING, ENCRYPTING, ENFORCED = range(3)
STAGES = ("enrolling", "encrypting", "enforced")
#: The maximum size in bytes of a checkpoint, and of any other statement.
MAX_CHECKPOINT, MAX_STATEMENT = 1 << 20, 2048
#: How many of the latest revocations of tokens are retained. A token's issuer also marks it in its own list.
MAX_REVOCATIONS = 256
MAX_NUMBER = (1 << 62) - 1
#: The ranks of removals: the host has left; an admin has removed it; and has also revoked its token.
_LEFT, _EXPELLED, _BURNED = range(3)
#: The kinds, in the order in which they depend on each other.
_KINDS = (CHECKPOINT, CERTIFICATE, REMOVAL, ENDPOINT, STAGE, REVOCATION, PROPOSAL)


class _Entry(NamedTuple):
    """A verified statement. Of two about the same subject, the one with the greater (rank, statement) wins."""

    rank: int
    statement: bytes
    value: Any


class Ledger:
    """The current statements of one cluster, and the membership that follows from them."""

    def __init__(self, authority: Authority) -> None:
        self.authority = authority
        #: By kind, then by subject: a host's key, a token's id, a certificate's or checkpoint's own id, or b"".
        self._entries: dict[bytes, dict[bytes, _Entry]] = {kind: {} for kind in _KINDS}
        #: The current statements, by id.
        self.statements: dict[bytes, bytes] = {}
        #: By key. If two admins have certified the same key, this has the certificate with the lower serial.
        self._hosts: dict[bytes, CertifiedHost] = {}
        self._members: dict[str, CertifiedHost] | None = None
        self._digest = b""

    def replace_with(self, other: Ledger) -> None:
        """Take over the authority and the statements of `other`, which must not be used afterwards."""
        self.authority = other.authority
        self._entries = other._entries
        self.statements = other.statements
        self._hosts = other._hosts
        self._members = other._members
        self._digest = other._digest

    @property
    def stage(self) -> int:
        entry = self._entries[STAGE].get(b"")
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
            for host in sorted(self._hosts.values(), key=lambda host: (host.serial, host.key)):
                claims = {("name", host.name.lower()), host.address, host.tunnel_key}
                if not self.is_removed(host.key) and taken.isdisjoint(claims):
                    self._members[host.name] = host
                    taken |= claims
        return self._members

    @property
    def checkpoints(self) -> list[Checkpoint]:
        return [entry.value for entry in self._entries[CHECKPOINT].values()]

    @property
    def proposal(self) -> RotationProposal | None:
        """The latest proposal to replace the authority, even if it is withdrawn."""
        entry = self._entries[PROPOSAL].get(b"")
        return entry.value if entry else None

    def rotating_admin(self) -> CertifiedHost | None:
        """Return the member that has begun to replace the authority, if any."""
        proposal = self.proposal
        return self.host(proposal.admin) if proposal and proposal.authority and self.is_member(proposal.admin) else None

    def certified(self) -> list[CertifiedHost]:
        """Return all certificates, including those of removed hosts that no checkpoint covers yet."""
        return [entry.value for entry in self._entries[CERTIFICATE].values()]

    def host(self, key: bytes) -> CertifiedHost | None:
        return self._hosts.get(key)

    def is_member(self, key: bytes) -> bool:
        return (host := self.host(key)) is not None and self.members.get(host.name) is host

    def is_admin(self, key: bytes) -> bool:
        """Return whether a host has announced that it has the authority's key."""
        return (endpoint := self.endpoint(key)) is not None and endpoint.is_admin

    def is_removed(self, key: bytes) -> bool:
        return key in self._entries[REMOVAL]

    def removal_of(self, key: bytes) -> HostRemoval | None:
        entry = self._entries[REMOVAL].get(key)
        return entry.value if entry else None

    def removed_for_absence(self) -> list[CertifiedHost]:
        """Return the ephemeral hosts that were removed automatically, unless a later host has had the name."""
        latest = {host.name: host for host in sorted(self._hosts.values(), key=lambda host: host.serial)}
        return [host for host in latest.values() if (found := self.removal_of(host.key)) and found.is_for_absence]

    def is_covered(self, host: CertifiedHost) -> bool:
        """Return whether a checkpoint has invalidated this certificate."""
        return any(entry.value.covers(host) for entry in self._entries[CHECKPOINT].values())

    def endpoint(self, key: bytes) -> HostEndpoint | None:
        entry = self._entries[ENDPOINT].get(key)
        return entry.value if entry else None

    def announcements(self, key: bytes) -> int:
        """Return the number of a host's latest endpoint statement, or 0."""
        entry = self._entries[ENDPOINT].get(key)
        return entry.rank if entry else 0

    def statement(self, kind: bytes, subject: bytes = b"") -> bytes | None:
        entry = self._entries[kind].get(subject)
        return entry.statement if entry else None

    def about(self, key: bytes) -> list[bytes]:
        """Return a host's certificate, endpoint and removal."""
        if (host := self.host(key)) is None:
            return []
        others = (self.statement(kind, key) for kind in (REMOVAL, ENDPOINT))
        return [certificate_statement(host.der), *filter(None, others)]

    def covering(self, host: CertifiedHost) -> list[bytes]:
        """Return the checkpoints that prove a certificate to be invalid."""
        return [entry.statement for entry in self._entries[CHECKPOINT].values() if entry.value.covers(host)]

    def burned_tokens(self) -> set[str]:
        """Return the ids of the tokens that are compromised, because an admin removed a host that joined with them."""
        burning = {key for key, entry in self._entries[REMOVAL].items() if entry.rank == _BURNED}
        return {host.token for host in self.certified() if host.key in burning}

    def revoked_tokens(self) -> set[str]:
        """Return the ids of the tokens that were revoked most recently."""
        return {entry.value for entry in self._entries[REVOCATION].values()}

    def merge(self, statements: Iterable[bytes]) -> tuple[bool, int]:
        """Add statements that may be in any order. Return whether any was new, and how many were refused."""
        changed, refused = False, 0
        for statement in sorted(statements, key=lambda each: (each[:1] != CHECKPOINT, each[:1] != CERTIFICATE)):
            try:
                changed |= self.add(statement)
            except Untrusted:
                refused += 1
        return changed, refused

    def add(self, statement: bytes) -> bool:
        """Add a statement, and return whether it changed the ledger. Raises Untrusted if it is invalid."""
        if id_of(statement) in self.statements or (checked := self._check(statement)) is None:
            return False
        kind, (subject, entry) = statement[:1], checked
        if (before := self._entries[kind].get(subject)) is not None:
            if before[:2] > entry[:2]:
                return False
            self._delete(kind, subject)
        self._entries[kind][subject], self.statements[id_of(statement)] = entry, statement
        self._digest = b""
        if kind == CERTIFICATE:
            self._index(entry.value)
        elif kind == REMOVAL:
            self._members = None
        elif kind == CHECKPOINT:
            self._prune(entry.value)
        elif kind == REVOCATION and len(revocations := self._entries[kind]) > MAX_REVOCATIONS:
            self._delete(kind, min(revocations, key=lambda token: revocations[token][:2]))
        return id_of(statement) in self.statements

    def _index(self, host: CertifiedHost) -> None:
        self._hosts[host.key] = min(host, self._hosts.get(host.key, host), key=lambda each: (each.serial, each.der))
        self._members = None

    def _delete(self, kind: bytes, subject: bytes) -> None:
        del self.statements[id_of(self._entries[kind].pop(subject).statement)]

    def _prune(self, checkpoint: Checkpoint) -> None:
        """Delete the statements that a new checkpoint replaces."""
        for subject, entry in list(self._entries[CHECKPOINT].items()):
            if entry.value is not checkpoint and checkpoint.includes(entry.value):
                self._delete(CHECKPOINT, subject)
        self._hosts, self._members = {}, None
        for subject, entry in list(self._entries[CERTIFICATE].items()):
            if checkpoint.covers(entry.value):
                self._delete(CERTIFICATE, subject)
            else:
                self._index(entry.value)
        for kind in (REMOVAL, ENDPOINT):
            for key in self._entries[kind].keys() - self._hosts.keys():
                self._delete(kind, key)

    def _check(self, statement: bytes) -> tuple[bytes, _Entry] | None:
        """Verify a statement, and return its subject and entry, or None if it is obsolete. Raises Untrusted."""
        kind = statement[:1]
        if len(statement) > (MAX_CHECKPOINT if kind == CHECKPOINT else MAX_STATEMENT):
            raise Untrusted("a statement is too long")
        if kind == CERTIFICATE:
            host = self.authority.host(statement[1:])
            return None if self.is_covered(host) else (id_of(statement), _Entry(0, statement, host))

        def is_by_authority() -> bool:
            return is_signed_by(statement, self.authority.key)

        match kind, fields_of(statement):
            case b"r" | b"e", [bytes(key), *_] if not self.host(key) and self._entries[CHECKPOINT]:
                return None  # from a host that has not seen the checkpoint yet
            case b"r", [bytes(key), *rest] if self.host(key):
                details = _removal_details(rest)
                if is_by_authority():
                    return key, _Entry(_EXPELLED if details.keeps_token else _BURNED, statement, details)
                if is_signed_by(statement, key):
                    return key, _Entry(_LEFT, statement, HostRemoval(True, details.time, reason="it has left"))
            case b"e", [bytes(key), int(number), str(address), int(port), bytes(session), bool(is_admin), *rest] if (
                self.host(key)
                and number <= MAX_NUMBER
                and _is_endpoint(address, port, self.authority)
                and is_signed_by(statement, key)
            ):
                endpoint = HostEndpoint(address, port, session, is_admin, _field(rest, 0, 0))
                return key, _Entry(number, statement, endpoint)
            case b"s", [int(stage), *_] if is_by_authority():
                return b"", _Entry(stage, statement, None)
            case b"k", [bytes(issuer), int(floor), list(kept), *_] if (
                floor <= MAX_NUMBER and all(isinstance(serial, int) for serial in kept) and is_by_authority()
            ):
                checkpoint = Checkpoint(issuer, floor, frozenset(kept))
                is_obsolete = any(other.includes(checkpoint) for other in self.checkpoints)
                return None if is_obsolete else (id_of(statement), _Entry(0, statement, checkpoint))
            case b"t", [str(token), int(time), *_] if is_by_authority():
                return token.encode(), _Entry(time, statement, token)
            case b"n", [int(number), bytes(admin), bytes(der), *_] if number <= MAX_NUMBER and is_by_authority():
                return b"", _Entry(number, statement, RotationProposal(number, admin, der and Authority(der).der))
        raise Untrusted("a statement is malformed, or not signed by its author")

    # Creating statements, which the caller then adds

    def certificate(
        self,
        signer: Signer,
        request: CertificateRequest,
        token: str,
        *,
        issuer: bytes = b"",
        absence: int = 0,
        now: float = 0.0,
    ) -> bytes:
        """Issue a certificate and return its statement. Raises Untrusted if a member has the name or the tunnel key.

        The serial is at least `now` in milliseconds, so that an admin restored from a backup does not repeat one.
        """
        for host in self.members.values():
            if host.name.lower() == request.name.lower() or host.tunnel_key == request.tunnel_key:
                raise Untrusted(
                    f"the name {host.name} belongs to another host: choose another with --node-name, or run "
                    f"`appswitch members remove {host.name}` on an admin host"
                )
        hosts, network = self.certified(), self.authority.network
        address = tunnel.free_address(request.key, {host.address for host in hosts}, network) or tunnel.free_address(
            request.key, {host.address for host in hosts if not self.is_removed(host.key)}, network
        )
        if address is None:
            raise Untrusted(
                f"the tunnel's range {network} has no free address: remove hosts, or create a cluster with a larger "
                "--tunnel-range"
            )
        used = [host.serial for host in hosts] + [checkpoint.floor for checkpoint in self.checkpoints]
        serial = max(1 + max(used, default=1), int(now * 1000))
        return certificate_statement(self.authority.issue(signer, request, address, token, serial, issuer, absence))

    def endpoint_statement(self, signer: Signer, endpoint: HostEndpoint) -> bytes:
        number = self.announcements(signer.public) + 1
        return sign(signer, ENDPOINT, [signer.public, number, *endpoint, *previous_release.ENDPOINT_FIELDS])


def _field(fields: list[object], index: int, default: int) -> int:
    """Return an optional field that is a number from 1 to 65535."""
    value = fields[index] if index < len(fields) else None
    return value if type(value) is int and 0 < value < 1 << 16 else default


def _removal_details(fields: list[object]) -> HostRemoval:
    match fields:
        case [bool(keeps_token), int(time), str(user), str(host), str(reason), *_]:
            return HostRemoval(keeps_token, time, user, host, reason)
    return HostRemoval()


def _is_endpoint(address: str, gossip_port: int, authority: Authority) -> bool:
    """Validate an endpoint strictly, because it goes into WireGuard's configuration as text."""
    try:
        is_plain = str(ipaddress.ip_address(address)) == address and "%" not in address
    except ValueError:
        return False
    is_outside = not tunnel.is_tunnel_address(address, authority.network)
    return is_plain and is_outside and type(gossip_port) is int and 0 < gossip_port < 65535
