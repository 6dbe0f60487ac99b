"""The keys that headers are authenticated with."""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Sequence

KEY_SIZE, ID_SIZE, MAC_SIZE = 32, 4, 16
_BLOCK_SIZE = 64


def _expand(key: bytes, info: bytes) -> bytes:
    """The first block of HKDF-Expand with SHA-256 (RFC 5869, 2.3): one HMAC, so workers need not load cryptography."""
    return hmac.digest(key, info + b"\1", "sha256")


class Key:
    """HMAC-SHA256 (RFC 2104), truncated to 16 bytes (its section 5). `id` names the key in a header."""

    __slots__ = ("_hmac", "id", "inner", "outer")

    def __init__(self, key: bytes) -> None:
        self.id = _expand(key, b"id")[:ID_SIZE]
        secret = _expand(key, b"mac")
        self._hmac = hmac.new(secret, digestmod="sha256")
        #: The two hashes of the same HMAC after their first block. The compiled core uses them without Python code.
        self.inner, self.outer = (
            hashlib.sha256(bytes(byte ^ pad for byte in secret.ljust(_BLOCK_SIZE, b"\0"))) for pad in (0x36, 0x5C)
        )

    def mac(self, data: bytes) -> bytes:
        state = self._hmac.copy()  # faster than taking the key in again
        state.update(data)
        return state.digest()[:MAC_SIZE]


class KeyRing:
    """A cluster's: headers are written with the first, and read with any (a key is being changed)."""

    def __init__(self, keys: Sequence[bytes]) -> None:
        """`keys`: secret, random, derived for headers alone. ValueError when there is none, or a short one."""
        if not keys or any(len(key) < KEY_SIZE for key in keys):
            raise ValueError(f"a key for headers has {KEY_SIZE} bytes or more, and there is one at least")
        known = [Key(key) for key in keys]
        self.first = known[0]
        self._by_id: dict[bytes, list[Key]] = {}
        for one in known:
            self._by_id.setdefault(one.id, []).append(one)

    def authentic(self, key_id: bytes, data: bytes, mac: bytes) -> bool:
        """Did the holder of one of these keys write this?"""
        return any(hmac.compare_digest(key.mac(data), mac) for key in self._by_id.get(key_id, ()))
