"""Signs and verifies policy versions in a secure cluster, where a version is accepted only with a *proof*.

A proof is the version's SHA-256 digest, followed by the cluster authority's signature of that digest and the version's
id. Only admin hosts have the authority's secret key.
"""

import hashlib
from functools import lru_cache

from appswitch.features.secure.files import trust_file
lazy from appswitch.features.secure.trust import signing

_DIGEST_SIZE = 32


def admin_secret(membership_path: str) -> bytes:
    """Return the authority's secret key, or b"" unless this host is an admin and still a member. Raises SwitchError."""
    stored = trust_file.load(membership_path)
    return stored.authority_secret if stored and not stored.is_removed else b""


def rotating_admin(membership_path: str) -> str:
    """Return the name of another admin host that is replacing the authority, or "". Raises SwitchError."""
    stored = trust_file.load(membership_path)
    return stored.rotating_admin if stored else ""


def prove(secret: bytes, id_: str, packed: bytes) -> bytes:

    digest = hashlib.sha256(packed).digest()
    return digest + signing.Signer(secret).sign(signing.POLICY, digest + id_.encode())


@lru_cache(maxsize=256)
def is_valid(authority: bytes, id_: str, proof: bytes) -> bool:
    """Return whether `proof` was signed for this version id by the authority with this public key."""

    return signing.is_signed(authority, signing.POLICY, proof[:_DIGEST_SIZE] + id_.encode(), proof[_DIGEST_SIZE:])


def covers(proof: bytes | None, packed: bytes) -> bool:
    """Return whether the digest in `proof` matches `packed`. This does not check the signature."""
    return proof is not None and proof[:_DIGEST_SIZE] == hashlib.sha256(packed).digest()
