"""Encodes and decodes the join token: the one string with the members' addresses, the cluster's label and its secret.

A token is `as1-` and the lower-case, unpadded base32 (RFC 4648) of these fields: the label's length (plus 64 for a
secret of 16 bytes, or 128 for one of 24); the label; the secret (otherwise 32 bytes); the number of addresses; for
each, the IP version (4 or 6), the address and its big-endian port; and the first 4 bytes of the SHA-256 of all that.
This checksum distinguishes a typing error from a wrong key.

A secure cluster's token starts with `as2-`. Its secret is valid only for joining at the one admin host whose address it
has. The SHA-256 of the authority's certificate follows the addresses, so that a joining host cannot be lured into
another cluster.
"""

import base64
import hashlib
import ipaddress
import re
import secrets
import struct
from dataclasses import dataclass, field

from appswitch.cluster.keys import SIZES
from appswitch.model.secure import tunnel
from appswitch.model.virtual_ip import DEFAULT_RANGE

PREFIX, SECURE_PREFIX = "as1-", "as2-"
_PIN_SIZE = 32
_CHECKSUM_SIZE = 4
_PORT = struct.Struct("!H")
_LABEL = re.compile(r"[a-z0-9-]{1,32}")
_WITH_RANGE = re.compile(r"[0-9a-f]+-(\d+)-(\d+)-(\d+)-(\d+)-(\d+)")
_DEFAULT_NETWORK = ipaddress.IPv4Network(DEFAULT_RANGE)
#: The maximum number of addresses in a token. More would not be useful.
MAX_ADDRESSES = 8
#: The flag bits in the label's length byte for each size of the secret.
_SIZE_BITS = {32: 0, 16: 64, 24: 128}
_HELP = "copy the entire output of `appswitch token` on a host of the cluster"


class TokenError(ValueError):
    """A text is not a valid token. The message is for the user, and does not include the text."""


@dataclass(frozen=True, slots=True)
class Token:
    """A decoded token. `label` is the cluster's public id, and `addresses` are the members' gossip endpoints."""

    label: str
    secret: bytes = field(repr=False)
    addresses: tuple[tuple[str, int], ...]
    pin: bytes = b""  # in a secure cluster, the hash of the authority's certificate


def new_label(network: ipaddress.IPv4Network | None = None, tunnel_range: ipaddress.IPv4Network | None = None) -> str:
    """Return a label for a new cluster: 8 random hex digits, its tunnel range, and any non-default virtual IP range.

    Every host with a token thus learns the ranges.
    """
    label = secrets.token_hex(4) + tunnel.label_digits(tunnel_range or tunnel.DEFAULT_NETWORK)
    return f"{label}-{re.sub('[./]', '-', str(network))}" if network not in (None, _DEFAULT_NETWORK) else label


def range_of(label: str) -> ipaddress.IPv4Network | None:
    """Return the virtual IP range in a label, or None for the default range."""
    parts = _WITH_RANGE.fullmatch(label)
    try:
        return ipaddress.IPv4Network("{}.{}.{}.{}/{}".format(*parts.groups())) if parts is not None else None
    except ValueError:
        return None


def encode(token: Token) -> str:
    """Return the token's text. Raises ValueError if its fields are invalid."""
    has_addresses = 0 < len(token.addresses) <= MAX_ADDRESSES
    if not (_LABEL.fullmatch(token.label) and len(token.secret) in SIZES and has_addresses):
        raise ValueError("a token has a label, a secret and some addresses")
    length = len(token.label) + _SIZE_BITS[len(token.secret)]
    parts = [bytes([length]), token.label.encode(), token.secret, bytes([len(token.addresses)])]
    for text, port in token.addresses:
        address = ipaddress.ip_address(text)
        parts += [bytes([address.version]), address.packed, _PORT.pack(port)]
    data = b"".join(parts) + token.pin
    body = base64.b32encode(data + _checksum(data)).decode().rstrip("=").lower()
    return (SECURE_PREFIX if token.pin else PREFIX) + body


def decode(text: str) -> Token:
    """Parse a token's text. Raises TokenError if it is invalid."""
    if not (text := "".join(text.split()).lower()):
        raise TokenError(f"the token is empty: {_HELP}")
    if not text.startswith((PREFIX, SECURE_PREFIX)):
        if re.match(r"as\d+-", text):
            raise TokenError("the token is from another version of AppSwitch: use the same on all hosts of a cluster")
        raise TokenError(f"a token begins with {PREFIX} or {SECURE_PREFIX}, this text does not: {_HELP}")
    body = text[len(PREFIX) :]
    if not re.fullmatch(r"[a-z2-7]*", body):
        raise TokenError(f"the token has an invalid character: {_HELP}")
    try:
        decoded = base64.b32decode(body.upper() + "=" * (-len(body) % 8))
    except ValueError:
        decoded = b""
    data, checksum = decoded[:-_CHECKSUM_SIZE], decoded[-_CHECKSUM_SIZE:]
    if len(decoded) <= _CHECKSUM_SIZE or _checksum(data) != checksum:
        raise TokenError(f"the token is incomplete or mistyped: {_HELP}")
    try:
        token = _read(data)
        if encode(token) != text:
            raise ValueError
    except ValueError, IndexError, struct.error:
        raise TokenError("the token is malformed: print a new one with `appswitch token`") from None
    return token


def _read(data: bytes) -> Token:
    size_bits, label_end = data[0] & 0xC0, 1 + (data[0] & 0x3F)
    secret_end = label_end + {bits: size for size, bits in _SIZE_BITS.items()}.get(size_bits, 0)
    label, secret = data[1:label_end].decode("ascii"), data[label_end:secret_end]
    count, offset = data[secret_end], secret_end + 1
    addresses = []
    for _ in range(count):
        address_size = {4: 4, 6: 16}.get(data[offset], 0)
        address = ipaddress.ip_address(data[offset + 1 : offset + 1 + address_size])
        (port,) = _PORT.unpack_from(data, offset + 1 + address_size)
        addresses.append((str(address), port))
        offset += 1 + address_size + _PORT.size
    if len(data) - offset not in (0, _PIN_SIZE):
        raise ValueError
    return Token(label, secret, tuple(addresses), data[offset:])


def _checksum(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()[:_CHECKSUM_SIZE]
