"""The join tokens that one admin has issued. It keeps only their hashes."""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Container, Iterable
from fnmatch import fnmatchcase
from typing import NamedTuple

from appswitch.trust.signing import Untrusted

MAX_TOKENS = 256
_NEW = "create another with `appswitch token` on an admin host"


class Issued(NamedTuple):
    """`expires`: Unix time on the admin. `max_uses` 0: no limit. `hosts`: a pattern of the names that it admits."""

    digest: str
    expires: float
    max_uses: int
    hosts: str
    uses: int = 0
    revoked: bool = False

    @property
    def id(self) -> str:
        return self.digest[:12]

    @property
    def is_well_formed(self) -> bool:
        match self:
            case (str(digest), int() | float(), int(), str(), int(), bool()):
                return digest.isascii()
        return False

    def state(self, now: float, burned: Container[str]) -> str:
        """`burned`: the ids of tokens that removed hosts know."""
        if self.revoked or self.id in burned:
            return "revoked"
        if now >= self.expires:
            return "expired"
        return "used up" if 0 < self.max_uses <= self.uses else "valid"


def digest_of(secret: bytes) -> str:
    return hashlib.sha256(secret).hexdigest()


def with_new(tokens: Iterable[Issued], new: Issued, now: float, burned: Container[str]) -> list[Issued]:
    """Makes room by forgetting the oldest that is no longer valid. Raises Untrusted if all are."""
    kept = list(tokens)
    if len(kept) >= MAX_TOKENS:
        stale = next((token for token in kept if token.state(now, burned) != "valid"), None)
        if stale is None:
            raise Untrusted(f"there are {MAX_TOKENS} valid tokens: revoke some with `appswitch token revoke ID`")
        kept.remove(stale)
    return [*kept, new]


def admitting(
    tokens: Iterable[Issued], secret: bytes, name: str, now: float, burned: Container[str], *, again: bool
) -> Issued:
    """The token that admits this host. `again`: it has a certificate, and repeats a failed join. Raises Untrusted."""
    digest = digest_of(secret)
    token = next((token for token in tokens if hmac.compare_digest(token.digest, digest)), None)
    if token is None:
        raise Untrusted(f"the admin does not know this token: {_NEW}")
    state = token.state(now, burned)
    if state != "valid" and not (again and state == "used up"):
        why = ", because a host that joined with it was removed" if token.id in burned else ""
        raise Untrusted(f"the token is {state}{why}: {_NEW}")
    if not fnmatchcase(name.lower(), token.hosts):
        raise Untrusted(f"the token admits only hosts named {token.hosts}, not {name}: set a name with --node-name")
    return token
