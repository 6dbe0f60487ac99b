"""What is derived from a cluster's secret: one key for each purpose (HKDF with SHA-256, RFC 5869)."""

from __future__ import annotations

import secrets

#: Bytes of a new secret, and of each derived key.
SIZE = 32
#: Bytes that a cluster's secret may have: those of AES keys, though what is derived from it has 32 always.
SIZES = (16, 24, 32)
#: What a key is for (HKDF's info).
GOSSIP, HEADER = b"appswitch gossip 1", b"appswitch header 1"


def new_secret() -> bytes:
    """A secret for a new cluster, or for one whose key is changed."""
    return secrets.token_bytes(SIZE)


def derive(secret: bytes, purpose: bytes) -> bytes:
    """The 32-byte key for one purpose."""
    # Imported here: it takes 8 MB, and only members of a cluster need it.
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF

    return HKDF(SHA256(), SIZE, None, purpose).derive(secret)
