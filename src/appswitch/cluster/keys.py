"""Derives one key for each purpose from a cluster's secret (HKDF with SHA-256, RFC 5869)."""

import secrets

lazy from cryptography.hazmat.primitives.hashes import SHA256
lazy from cryptography.hazmat.primitives.kdf.hkdf import HKDF

#: The size of a new secret and of each derived key, in bytes.
SIZE = 32
#: The allowed sizes of a cluster's secret: those of AES keys. Derived keys always have 32 bytes.
SIZES = (16, 24, 32)
#: The purposes of derived keys (HKDF's `info`).
GOSSIP, HEADER = b"appswitch gossip 1", b"appswitch header 1"


def new_secret() -> bytes:
    return secrets.token_bytes(SIZE)


def derive(secret: bytes, purpose: bytes) -> bytes:

    return HKDF(SHA256(), SIZE, None, purpose).derive(secret)
