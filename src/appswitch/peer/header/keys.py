"""The HMAC keys that authenticate the headers of connections and datagrams between hosts."""

import hashlib
import hmac
from collections.abc import Sequence

from appswitch.peer.header import libcrypto

KEY_SIZE, ID_SIZE, MAC_SIZE = 32, 4, 16
_BLOCK_SIZE = 64


def _expand(key: bytes, info: bytes) -> bytes:
    """Return the first block of HKDF-Expand with SHA-256 (RFC 5869, 2.3), without loading `cryptography`."""
    return hmac.digest(key, info + b"\1", "sha256")


class HeaderKey:
    """A key for HMAC-SHA256 (RFC 2104), truncated to 16 bytes (section 5). `id` identifies the key in a header."""

    __slots__ = ("_hmac", "hmac_state", "id", "inner", "outer")

    def __init__(self, key: bytes) -> None:
        self.id = _expand(key, b"id")[:ID_SIZE]
        secret = _expand(key, b"mac")
        self._hmac = hmac.new(secret, digestmod="sha256")
        blocks = [bytes(byte ^ pad for byte in secret.ljust(_BLOCK_SIZE, b"\0")) for pad in (0x36, 0x5C)]
        #: The HMAC's inner and outer hashes after their first block. The C extension (native/core/) uses them directly.
        self.inner, self.outer = map(hashlib.sha256, blocks)
        self.hmac_state = libcrypto.hmac_state(*blocks)

    def mac(self, data: bytes) -> bytes:
        state = self._hmac.copy()  # faster than processing the key again
        state.update(data)
        return state.digest()[:MAC_SIZE]

    def is_authentic(self, data: bytes, mac: bytes) -> bool:
        return hmac.compare_digest(self.mac(data), mac)


class KeyRing:
    """A cluster's header keys. Headers are written with the first and verified with any, which allows key rotation."""

    __slots__ = ("_by_id", "first")

    def __init__(self, keys: Sequence[bytes]) -> None:
        """`keys` are random secrets used only for headers. Raises ValueError if there is none, or a short one."""
        if not keys or any(len(key) < KEY_SIZE for key in keys):
            raise ValueError(f"a key for headers has {KEY_SIZE} bytes or more, and there is one at least")
        prepared = [HeaderKey(key) for key in keys]
        self.first = prepared[0]
        self._by_id: dict[bytes, list[HeaderKey]] = {}
        for each in prepared:
            self._by_id.setdefault(each.id, []).append(each)

    def is_authentic(self, key_id: bytes, data: bytes, mac: bytes) -> bool:
        return any(key.is_authentic(data, mac) for key in self._by_id.get(key_id, ()))
