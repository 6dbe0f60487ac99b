"""Replaces a secure cluster's certificate authority: builds the next ledger, and decides whether a host follows it.

The next ledger certifies the same names, keys and tunnel addresses, so no tunnel changes. It has only the hosts that
took part, which also drops all former hosts. A *succession* is a statement with which the old authority names the new
one and these hosts: [old certificate, new certificate, keys of the hosts, names of those left out, user, host].
Once a host has followed it, nothing that the old key signs counts there.

A host that answered when `rotate` began, but lost contact before it ended, stays a member.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from appswitch.features.secure.trust import statements
from appswitch.features.secure.trust.certificates import Authority, CertificateRequest, issuer_id
from appswitch.features.secure.trust.ledger import ENFORCED, Ledger
from appswitch.features.secure.trust.signing import Signer, Untrusted
from appswitch.util.text.names import format_names

#: How many successions a host retains, to inform the hosts that have missed them.
MAX_SUCCESSIONS = 4
_KIND = b"a"


class Succession(NamedTuple):
    previous: Authority
    authority: Authority
    hosts: frozenset[bytes]
    away: list[str]
    user: str
    host: str
    statement: bytes


def obstacle(ledger: Ledger, present: Collection[str], live: Collection[str], *, force: bool) -> str | None:
    """Return why the authority should not be replaced for only the members `present`, or None. Gossip sees `live`."""
    away = sorted(ledger.members.keys() - set(present))
    if force:
        return None
    if blocked := [name for name in away if name in live]:
        return (
            f"some hosts are up but do not answer ({format_names(blocked)}): open the tunnel's TCP port there, or add "
            "--force to cut them off"
        )
    if len(away) > len(present):
        return (
            f"most hosts are away ({format_names(away)}), so this one may be cut off: check its network, or add "
            "--force to make them all join again"
        )
    return None


def next_ledger(
    ledger: Ledger, authority: Authority, admin: Signer, own_key: bytes, present: Collection[bytes]
) -> Ledger:
    """Return the ledger of the members with the keys `present`, under the new `authority` whose key is `admin`."""
    result = Ledger(authority)
    stage = statements.fields_of(ledger.statement(statements.STAGE) or b"")
    assert isinstance(stage, list)
    result.add(statements.sign(admin, statements.STAGE, stage))
    for serial, host in enumerate((host for host in ledger.members.values() if host.key in present), 2):
        request = CertificateRequest(host.name, host.key, host.tunnel_key)
        der = authority.issue(admin, request, host.address, host.token, serial, issuer_id(own_key), host.absence)
        result.add(statements.certificate_statement(der))
        if endpoint := ledger.statement(statements.ENDPOINT, host.key):
            result.add(endpoint)
    return result


def announce(ledger: Ledger, admin: Signer, successor: Ledger, user: str, host: str) -> Succession:
    """Return the succession from `ledger`, whose authority's key is `admin`, to `successor`."""
    keys = sorted(host.key for host in successor.members.values())
    away = sorted(ledger.members.keys() - successor.members.keys())
    fields: list[object] = [ledger.authority.der, successor.authority.der, keys, away, user, host]
    return read(statements.sign(admin, _KIND, fields))


def read(statement: bytes) -> Succession:
    """Parse a succession, and verify that the authority that it replaces has signed it. Raises Untrusted."""
    match statement[:1], statements.fields_of(statement):
        case b"a", [bytes(old), bytes(new), list(keys), list(away), str(user), str(host), *_] if all(
            isinstance(key, bytes) for key in keys
        ):
            previous = Authority(old)
            if statements.is_signed_by(statement, previous.key):
                return Succession(
                    previous, Authority(new), frozenset(keys), list(map(str, away)), user, host, statement
                )
    raise Untrusted("the change of the authority is malformed, or not signed by the previous one")


def follow(
    current: Authority, own_key: bytes, successions: Iterable[bytes], offered: Iterable[bytes]
) -> tuple[list[Succession], Ledger | None]:
    """Return the successions that lead on from `current`, and the ledger of the `offered` statements under the last.

    The ledger is None if they leave this host out. Raises Untrusted if none applies, or the statements are incomplete.
    """
    chain: list[Succession] = []
    for succession in map(read, successions):
        if succession.previous.pin == current.pin:
            chain.append(succession)
            current = succession.authority
    if not chain:
        raise Untrusted("it has another authority")
    if any(own_key not in succession.hosts for succession in chain):
        return chain, None
    ledger = Ledger(current)
    ledger.merge(offered)
    if ledger.stage != ENFORCED or ledger.host(own_key) is None:
        raise Untrusted("the new authority's list of members is incomplete, or lacks this host")
    return chain, ledger
