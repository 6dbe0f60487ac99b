"""The signed statements that make up a secure cluster's ledger of members: their format, and how to create them.

A statement is one byte for its kind, followed by:

    certificate   a host's certificate, in DER
    endpoint      [key, number, address, gossip port, session, is admin, probe port], signed by that host
    removal       [key, keeps token, time, user, host, reason], signed by the authority, or by that host when it leaves
    stage         [stage], signed by the authority, like all that follow
    checkpoint    [issuer, floor, kept serials]
    revocation    [token id, time]
    proposal      [number, key of the admin host, certificate of the next authority]

The lists are MessagePack, followed by a signature of all preceding bytes. A host is identified by its Ed25519 key.
Further fields at the end of a list are ignored.
"""

import hashlib
from typing import NamedTuple

import msgpack

from appswitch.features.secure.trust.certificates import CertifiedHost
from appswitch.features.secure.trust.signing import SIGNATURE_SIZE, STATEMENT, Signer, is_signed
from appswitch.model.secure import tunnel

CERTIFICATE, ENDPOINT, REMOVAL, STAGE, CHECKPOINT, REVOCATION, PROPOSAL = b"c", b"e", b"r", b"s", b"k", b"t", b"n"
_ID_SIZE = 12


class HostEndpoint(NamedTuple):
    """A host's address outside the tunnel. `session` changes whenever its WireGuard device has lost its state."""

    address: str
    gossip_port: int
    session: bytes
    is_admin: bool
    #: The port inside the tunnel at which the host answers probes, or 0 if it has none.
    probe_port: int = 0

    @property
    def port(self) -> int:
        """The host's WireGuard port."""
        return tunnel.port_beside(self.gossip_port)


class HostRemoval(NamedTuple):
    """The circumstances of a removal. All but `keeps_token` may be empty."""

    keeps_token: bool = False
    time: int = 0  # Unix time
    user: str = ""
    host: str = ""
    reason: str = ""

    @property
    def is_for_absence(self) -> bool:
        """Whether an admin host has removed an ephemeral host without a user's command."""
        return bool(self.host and self.reason and not self.user)


class Checkpoint(NamedTuple):
    """Invalidates all certificates of one issuer whose serial is at most `floor`, except the `kept` serials.

    It replaces any number of removals, and its size depends only on the number of remaining hosts.
    """

    issuer: bytes
    floor: int
    kept: frozenset[int]

    def covers(self, host: CertifiedHost) -> bool:
        return host.issuer == self.issuer and host.serial <= self.floor and host.serial not in self.kept

    def includes(self, other: Checkpoint) -> bool:
        """Return whether this checkpoint invalidates all that `other` does."""
        if self.issuer != other.issuer or self.floor < other.floor:
            return False
        return all(serial > other.floor for serial in self.kept - other.kept)


class RotationProposal(NamedTuple):
    """The announcement that the admin host `admin` will replace the authority. An empty `authority` withdraws it."""

    number: int
    admin: bytes
    authority: bytes


def certificate_statement(der: bytes) -> bytes:
    return CERTIFICATE + der


def removal(signer: Signer, key: bytes, details: HostRemoval | None = None) -> bytes:
    return sign(signer, REMOVAL, [key, *(details or ())])


def stage_statement(signer: Signer, stage: int) -> bytes:
    return sign(signer, STAGE, [stage])


def checkpoint_statement(signer: Signer, checkpoint: Checkpoint) -> bytes:
    return sign(signer, CHECKPOINT, [checkpoint.issuer, checkpoint.floor, sorted(checkpoint.kept)])


def revocation(signer: Signer, token: str, now: float) -> bytes:
    return sign(signer, REVOCATION, [token, int(now * 1000)])


def proposal_statement(signer: Signer, proposal: RotationProposal) -> bytes:
    return sign(signer, PROPOSAL, [*proposal])


def id_of(statement: bytes) -> bytes:
    return hashlib.sha256(statement).digest()[:_ID_SIZE]


def sign(signer: Signer, kind: bytes, fields: list[object]) -> bytes:
    signed: bytes = kind + msgpack.packb(fields)
    return signed + signer.sign(STATEMENT, signed)


def is_signed_by(statement: bytes, key: bytes) -> bool:
    return is_signed(key, STATEMENT, statement[:-SIGNATURE_SIZE], statement[-SIGNATURE_SIZE:])


def fields_of(statement: bytes) -> object:
    """Return a statement's list without verifying it, or None if it is malformed."""
    try:
        return msgpack.unpackb(statement[1:-SIGNATURE_SIZE])
    except Exception:  # msgpack raises many unrelated types
        return None
