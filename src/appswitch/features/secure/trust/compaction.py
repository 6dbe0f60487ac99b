"""Decides when an admin host replaces the statements about former hosts by checkpoints, which bounds the ledger.

A checkpoint invalidates every certificate of one *issuer* up to a serial, except those that it lists. Its author must
therefore know all of that issuer's certificates. An admin knows its own, whatever the network does. It takes over those
of an issuer that is no longer a member, and those that name no issuer, only after it has synchronized
with all other admins.

About 64 former hosts are kept for each admin.
"""

from collections.abc import Container

from appswitch.features.secure.trust import statements
from appswitch.features.secure.trust.certificates import CertifiedHost, issuer_id
from appswitch.features.secure.trust.ledger import MAX_REVOCATIONS, Ledger
from appswitch.features.secure.trust.signing import Signer
from appswitch.features.secure.trust.statements import Checkpoint

#: With more former hosts than the first number, all but the second number of the most recent ones are dropped. All of
#: them stay removed.
MAX_FORMER, RETAINED = 64, 16


def droppable(ledger: Ledger, own_key: bytes, *, has_all_admins: bool) -> list[CertifiedHost]:
    """Return the certificates that the admin host `own_key` should drop now, in the order of their removal."""
    own, active = issuer_id(own_key), {issuer_id(host.key) for host in ledger.members.values()}
    former = [
        (details.time, host.serial, host)
        for host in ledger.certified()
        if (details := ledger.removal_of(host.key))
        and (host.issuer == own or (has_all_admins and host.issuer not in active))
    ]
    return [host for *_, host in sorted(former)[:-RETAINED]] if len(former) > MAX_FORMER else []


def compact(
    ledger: Ledger, admin: Signer, own_key: bytes, now: float, *, has_all_admins: bool, tokens: Container[str] = ()
) -> list[bytes]:
    """Return the statements that drop former hosts.

    A removal may have revoked a token. A revocation takes its place if the token is among this admin's unexpired
    `tokens`, or may be another admin's.
    """
    dropped = droppable(ledger, own_key, has_all_admins=has_all_admins)
    burned = ledger.burned_tokens() - ledger.revoked_tokens() - {""}
    has_other_admins = any(ledger.is_admin(host.key) for host in ledger.members.values() if host.key != own_key)
    needed = (
        host.token
        for host in dropped
        if host.token in burned and (host.token in tokens or (has_other_admins and host.issuer != issuer_id(own_key)))
    )
    result = [statements.revocation(admin, token, now) for token in [*dict.fromkeys(needed)][-MAX_REVOCATIONS:]]
    remaining = set(ledger.certified()) - set(dropped)
    for issuer in sorted({host.issuer for host in dropped}):
        floors = [checkpoint.floor for checkpoint in ledger.checkpoints if checkpoint.issuer == issuer]
        floor = max(floors + [host.serial for host in dropped if host.issuer == issuer])
        kept = frozenset(host.serial for host in remaining if host.issuer == issuer and host.serial <= floor)
        result.append(statements.checkpoint_statement(admin, Checkpoint(issuer, floor, kept)))
    return result
