"""Encodes the keys and rows of the service table.

A key is virtual IP, protocol, port, host ID and instance number, so the instances of one service are adjacent.
"""

import hashlib
import struct
from dataclasses import fields
from functools import lru_cache
from typing import Any

import msgpack

from appswitch.model.service import Service

_PREFIX = struct.Struct("!16sBH")
_KEY = struct.Struct("!16sBH8sQ")
KEY_SIZE = _KEY.size
#: The position of the host ID in a key.
_HOST = slice(19, 27)
#: The host ID of this host's own rows.
OWN_HOST_ID = bytes(8)
_FIELDS = tuple(field.name for field in fields(Service))
_SETTERS = tuple(getattr(Service, name).__set__ for name in _FIELDS)


def service_prefix(vip: bytes, port: int, proto: int) -> bytes:
    return _PREFIX.pack(vip, proto, port)


@lru_cache(maxsize=1024)
def host_id(host: str) -> bytes:
    """Return the 8 bytes that identify a host in keys: zeros for this host, otherwise a hash of its member name."""
    return hashlib.sha256(host.encode()).digest()[:8] if host else OWN_HOST_ID


def service_key(row: Service) -> bytes:
    return _KEY.pack(row.vip, row.proto, row.port, host_id(row.host), row.instance)


def host_of_key(key: bytes) -> bytes:
    return key[_HOST]


def vip_of_key(key: bytes) -> bytes:
    return key[:16]


def encode_service(row: Service) -> bytes:
    return pack([getattr(row, name) for name in _FIELDS])


def read_service(value: bytes) -> Service:
    """Decode a row, without the cache of `decode_service`."""
    row = Service.__new__(Service)
    # The slots are set directly, because a frozen dataclass's constructor takes 1.5 times as long as all the rest.
    for setter, field in zip(_SETTERS, msgpack.unpackb(value, raw=False, use_list=False), strict=True):
        setter(row, field)
    return row


#: A cached `read_service`, because every connect reads the same few rows. The size fits the processor's cache: with
#: thousands of entries, a miss costs 50% more than having no cache.
decode_service = lru_cache(maxsize=256)(read_service)


def pack(value: Any) -> bytes:
    return bytes(msgpack.packb(value, use_bin_type=True))


def unpack(value: bytes) -> Any:
    return msgpack.unpackb(value, raw=False)
