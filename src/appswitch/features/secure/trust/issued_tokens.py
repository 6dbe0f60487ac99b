"""The join tokens that one admin host of a secure cluster has issued. Only the hashes of their secrets are stored."""

import hashlib
import hmac
from collections import Counter
from collections.abc import Container, Iterable
from fnmatch import fnmatchcase
from typing import NamedTuple

from appswitch.features.secure.trust.ledger import Ledger
from appswitch.features.secure.trust.signing import Untrusted

#: At this limit, a token that is no longer valid is forgotten. If all are valid, a further one is refused.
MAX_TOKENS = 256
_ID_LENGTH = 12
_NEW_TOKEN_HINT = "create another with `appswitch token` on an admin host"


class IssuedToken(NamedTuple):
    """One issued token. `hosts` is a glob pattern of the host names that it admits."""

    digest: str
    expires: float  # Unix time on the admin
    max_uses: int  # 0 means no limit
    hosts: str
    uses: int = 0
    revoked: bool = False
    absence: int = 0  # if not 0, its hosts are ephemeral: they are removed after this many seconds of absence

    @property
    def id(self) -> str:
        return self.digest[:_ID_LENGTH]

    @property
    def is_well_formed(self) -> bool:
        match self:
            case (str(digest), int() | float(), int(), str(), int(), bool(), int()):
                return digest.isascii()
        return False

    def state(self, now: float, burned: Container[str]) -> str:
        """Return "valid", or why the token is not. `burned` has the ids of tokens that removed hosts joined with."""
        if self.revoked or self.id in burned:
            return "revoked"
        if now >= self.expires:
            return "expired"
        return "used up" if 0 < self.max_uses <= self.uses else "valid"


def reconciled(tokens: Iterable[IssuedToken], ledger: Ledger) -> list[IssuedToken]:
    """Update tokens with the revocations and uses in the ledger, which a list restored from a backup may lack."""
    revoked = ledger.burned_tokens() | ledger.revoked_tokens()
    uses = Counter(host.token for host in ledger.certified())
    return [
        token._replace(revoked=token.revoked or token.id in revoked, uses=max(token.uses, uses[token.id]))
        for token in tokens
    ]


def digest_of(secret: bytes) -> str:
    return hashlib.sha256(secret).hexdigest()


def id_of(secret: bytes) -> str:
    return digest_of(secret)[:_ID_LENGTH]


def with_token(
    tokens: Iterable[IssuedToken], new: IssuedToken, now: float, burned: Container[str]
) -> list[IssuedToken]:
    """Add a token, dropping the oldest invalid one if the list is full. Raises Untrusted if all are still valid."""
    remaining = list(tokens)
    if len(remaining) >= MAX_TOKENS:
        stale = next((token for token in remaining if token.state(now, burned) != "valid"), None)
        if stale is None:
            raise Untrusted(f"there are {MAX_TOKENS} valid tokens: revoke some with `appswitch token revoke ID`")
        remaining.remove(stale)
    return [*remaining, new]


def admitting_token(
    tokens: Iterable[IssuedToken], secret: bytes, name: str, now: float, burned: Container[str], *, is_retry: bool
) -> IssuedToken:
    """Return the token that admits this host, or raise Untrusted. A certified host's retry may use a used-up one."""
    digest = digest_of(secret)
    token = next((token for token in tokens if hmac.compare_digest(token.digest, digest)), None)
    if token is None:
        raise Untrusted(f"the admin does not know this token: {_NEW_TOKEN_HINT}")
    state = token.state(now, burned)
    if state != "valid" and not (is_retry and state == "used up"):
        why = ", because a host that joined with it was removed" if token.id in burned else ""
        raise Untrusted(f"the token is {state}{why}: {_NEW_TOKEN_HINT}")
    if not fnmatchcase(name.lower(), token.hosts):
        advice = "set such a name with --node-name, or use another token"
        raise Untrusted(f"the token admits only hosts named {token.hosts}, not {name}: {advice}")
    return token
