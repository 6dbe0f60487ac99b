"""A host signs each version of its rows as a whole. So others can relay both a change and the state after it."""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Callable, Mapping

import msgpack

from appswitch.trust.signing import ROWS, Signer, is_signed

_VERSION = struct.Struct("!QQ")


class RowSignatures:
    """`key_of` gives a member's public key. `refused` gets the host and signature of each state that fails."""

    def __init__(
        self, signer: Signer, key_of: Callable[[str], bytes | None], refused: Callable[[str, bytes], None]
    ) -> None:
        self._signer, self._key_of, self._refused = signer, key_of, refused

    def sign(self, version: tuple[int, int], rows: Mapping[bytes, bytes]) -> bytes:
        return self._signer.sign(ROWS, _summary(version, rows))

    def verify(self, host: str, version: tuple[int, int], rows: Mapping[bytes, bytes], signature: bytes) -> bool:
        key = self._key_of(host)
        if key is None:  # removed, or its certificate is still on its way
            return False
        if is_signed(key, ROWS, _summary(version, rows), signature):
            return True
        self._refused(host, signature)
        return False


def _summary(version: tuple[int, int], rows: Mapping[bytes, bytes]) -> bytes:
    return _VERSION.pack(*version) + hashlib.sha256(msgpack.packb(sorted(rows.items()))).digest()
