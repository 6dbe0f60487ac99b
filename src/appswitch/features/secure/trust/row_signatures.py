"""Signs and verifies the rows that hosts of a secure cluster replicate (cluster/replica.py).

A host signs all of its rows at each version, so one signature lets others relay both a change and the resulting state.
"""

import hashlib
import struct
from collections.abc import Callable, Mapping

import msgpack

from appswitch.features.secure.trust.signing import ROWS, Signer, is_signed

_VERSION = struct.Struct("!QQ")  # an epoch, which grows at each start of the host's router, and a sequence number


class RowSignatures:
    """`key_of` returns a member's public key. `on_invalid` receives the host and signature that fail to verify."""

    def __init__(
        self, signer: Signer, key_of: Callable[[str], bytes | None], on_invalid: Callable[[str, bytes], None]
    ) -> None:
        self._signer, self._key_of, self._on_invalid = signer, key_of, on_invalid

    def sign(self, version: tuple[int, int], rows: Mapping[bytes, bytes]) -> bytes:
        return self._signer.sign(ROWS, _summary(version, rows))

    def verify(self, host: str, version: tuple[int, int], rows: Mapping[bytes, bytes], signature: bytes) -> bool:
        if (key := self._key_of(host)) is None:  # the host was removed, or its certificate has not arrived yet
            return False
        if is_signed(key, ROWS, _summary(version, rows), signature):
            return True
        self._on_invalid(host, signature)
        return False


def _summary(version: tuple[int, int], rows: Mapping[bytes, bytes]) -> bytes:
    return _VERSION.pack(*version) + hashlib.sha256(msgpack.packb(sorted(rows.items()))).digest()
