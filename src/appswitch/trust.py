"""A stub with which a supervisor of 0.3.0 or 0.4.0 signs and verifies policies. See `installation/released.py`.

It offers what they use of `appswitch.trust.signing`. This version's signatures are in `features.secure.trust`.
"""

from types import SimpleNamespace

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey


class _Signer:
    def __init__(self, secret: bytes) -> None:
        self._key = Ed25519PrivateKey.from_private_bytes(secret)

    def sign(self, purpose: bytes, data: bytes) -> bytes:
        return self._key.sign(purpose + data)


def _is_signed(public: bytes, purpose: bytes, data: bytes, signature: bytes) -> bool:
    try:
        Ed25519PublicKey.from_public_bytes(public).verify(signature, purpose + data)
    except InvalidSignature, ValueError:
        return False
    return True


signing = SimpleNamespace(POLICY=b"appswitch policy 1\0", Signer=_Signer, is_signed=_is_signed)
