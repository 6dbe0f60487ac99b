"""Encrypts ("seals") gossip packets with AES-GCM under a cluster key, as in memberlist's encryption version 1.

The layout is the version byte 1, the nonce (12 bytes), the ciphertext and the tag (16). Nonces are random, and all
members share a key. Together they must seal fewer than 2^32 packets with it (NIST SP 800-38D, 8.3), which keeps the
probability of a repeated nonce below 2^-32. The owner of the keys must ensure that, using `SealingKeys.sealed`.
"""

import os
from collections.abc import Sequence

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from appswitch.cluster.gossip.refused import Rejected
from appswitch.util import formats

VERSION = formats.GOSSIP_ENCRYPTION
NONCE_SIZE = 12
TAG_SIZE = 16
#: The bytes that sealing adds.
OVERHEAD = 1 + NONCE_SIZE + TAG_SIZE
KEY_SIZES = (16, 24, 32)


class SealingKeys:
    """A cluster's gossip keys. The first encrypts, and all decrypt."""

    def __init__(self, keys: Sequence[bytes]) -> None:
        #: The number of packets that have been encrypted.
        self.sealed = 0
        self.replace(keys)

    def replace(self, keys: Sequence[bytes]) -> None:
        """Replace the keys. Raises ValueError, and changes nothing, if there is none or one has a wrong size."""
        if not keys or any(len(key) not in KEY_SIZES for key in keys):
            raise ValueError("a gossip key has 16, 24 or 32 octets, and there is at least one")
        self._ciphers = [AESGCM(key) for key in keys]

    def seal(self, plain: bytes, context: bytes, cipher: AESGCM | None = None) -> bytes:
        """Encrypt `plain` with `cipher`, or else with the first key. `context` is the associated data."""
        nonce = os.urandom(NONCE_SIZE)
        self.sealed += 1
        return b"\x01" + nonce + (cipher or self._ciphers[0]).encrypt(nonce, plain, context)

    def open(self, packet: bytes, context: bytes) -> bytes:
        """Decrypt a packet. Raises Rejected: "unsealed" if it is not encrypted, "wrong_key" if no key decrypts it."""
        return self.open_with_key(packet, context)[0]

    def open_with_key(self, packet: bytes, context: bytes) -> tuple[bytes, AESGCM]:
        """Like `open`, but also return the key that decrypted the packet."""
        if len(packet) < OVERHEAD or packet[0] != VERSION:
            raise Rejected("unsealed", "not an encrypted message")
        nonce, sealed = packet[1 : 1 + NONCE_SIZE], packet[1 + NONCE_SIZE :]
        for cipher in self._ciphers:
            try:
                return cipher.decrypt(nonce, sealed, context), cipher
            except InvalidTag:
                continue
        raise Rejected("wrong_key", "encrypted with another key")
