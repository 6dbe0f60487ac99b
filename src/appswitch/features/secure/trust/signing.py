"""Ed25519 signatures. Signed data starts with its purpose, so none can be reused for another, or for X.509 or TLS."""

import hashlib
import os

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

KEY_SIZE, SIGNATURE_SIZE = 32, 64
STATEMENT, ROWS, POLICY, REQUEST = (f"appswitch {name} 1\0".encode() for name in ("statement", "rows", "policy", "ask"))


class Untrusted(ValueError):
    """Data is malformed, or lacks the required signature."""


class Signer:
    """An Ed25519 key pair. Raises ValueError if `secret` is not a private key."""

    def __init__(self, secret: bytes) -> None:
        self.secret, self.key = secret, Ed25519PrivateKey.from_private_bytes(secret)
        self.public = raw(self.key.public_key())

    @classmethod
    def generate(cls) -> Signer:
        return cls(os.urandom(KEY_SIZE))

    def sign(self, purpose: bytes, data: bytes) -> bytes:
        return self.key.sign(purpose + data)

    def pem(self) -> bytes:
        return self.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def is_signed(public: bytes, purpose: bytes, data: bytes, signature: bytes) -> bool:
    try:
        Ed25519PublicKey.from_public_bytes(public).verify(signature, purpose + data)
    except InvalidSignature, ValueError:
        return False
    return True


def raw(key: Ed25519PublicKey | X25519PublicKey) -> bytes:
    return key.public_bytes(Encoding.Raw, PublicFormat.Raw)


def tunnel_key(secret: bytes) -> bytes:
    """Return the public key for a WireGuard private key."""
    return raw(X25519PrivateKey.from_private_bytes(secret).public_key())


def fingerprint(data: bytes) -> str:
    """Return a short hash that users can compare by eye."""
    return hashlib.sha256(data).hexdigest()[:32]
