"""In a secure cluster, a version of the policy counts only with a proof: its SHA-256, and the authority's signature."""

from __future__ import annotations

import hashlib
from functools import lru_cache

from appswitch.switch import trust_file

_DIGEST_SIZE = 32


def admin_secret(memory: str) -> bytes:
    """Empty unless this host is an admin, and still a member. Raises SwitchError."""
    stored = trust_file.load(memory)
    return stored.authority_secret if stored and not stored.is_removed else b""


def prove(secret: bytes, id_: str, packed: bytes) -> bytes:
    from appswitch.trust import signing  # here, because few clusters need it

    digest = hashlib.sha256(packed).digest()
    return digest + signing.Signer(secret).sign(signing.POLICY, digest + id_.encode())


@lru_cache(maxsize=256)
def is_valid(authority: bytes, id_: str, proof: bytes) -> bool:
    from appswitch.trust import signing

    return signing.is_signed(authority, signing.POLICY, proof[:_DIGEST_SIZE] + id_.encode(), proof[_DIGEST_SIZE:])


def covers(proof: bytes | None, packed: bytes) -> bool:
    return proof is not None and proof[:_DIGEST_SIZE] == hashlib.sha256(packed).digest()
