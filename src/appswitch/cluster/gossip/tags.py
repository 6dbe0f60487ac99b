"""Encodes a member's metadata as tags in Serf's format, which Serf's tools show: 0xff and a msgpack string map."""

from collections.abc import Mapping

import msgpack

from appswitch.cluster.gossip.member import MAX_META

_MAGIC = b"\xff"


def pack(tags: Mapping[str, str]) -> bytes:
    """Return the metadata for these tags. Raises ValueError if it would be too long."""
    meta: bytes = _MAGIC + msgpack.packb(dict(tags), use_bin_type=False)
    if len(meta) > MAX_META:
        raise ValueError(f"tags of {len(meta)} octets: at most {MAX_META}")
    return meta


def unpack(meta: bytes) -> dict[str, str]:
    """Return the printable tags in untrusted metadata, or no tags if it has another format."""
    if meta[:1] != _MAGIC:
        return {}
    try:
        decoded = msgpack.unpackb(meta[1:], raw=False)
    except Exception:  # msgpack raises many unrelated types
        return {}
    if not isinstance(decoded, dict):
        return {}
    return {key: value for key, value in decoded.items() if _is_printable(key) and _is_printable(value)}


def includes(meta: bytes, wanted: Mapping[str, str]) -> bool:
    return wanted.items() <= unpack(meta).items()


def _is_printable(text: object) -> bool:
    return isinstance(text, str) and text.isprintable()
