"""Read a bbolt database, in which Docker and Podman keep their state, while its owner holds the lock."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from pathlib import Path

_MAGIC, _VERSION = 0xED0CDAED, 2
#: After a page's header: magic, version, page size, the root page, the transaction.
_META = struct.Struct("=16xIII4xQ24xQ")
_PAGE, _BRANCH, _LEAF, _BUCKET = map(struct.Struct, ("=8xHH4x", "=8xQ", "=4xIII", "=Q8x"))
_IS_BRANCH = 1
_MAX_ATTEMPTS = 20


def read(path: Path, *buckets: str) -> dict[bytes, bytes]:
    """Return the keys and values of a nested bucket; nothing if it does not exist. Raises OSError or ValueError."""
    try:
        for _ in range(_MAX_ATTEMPTS):
            with path.open("rb", buffering=0) as file:
                data = file.read()
                size = _META.unpack_from(data)[2]
                file.seek(0)
                # A transaction's pages are only reused after the next one has changed one of the two meta pages.
                if file.read(2 * size) == data[: 2 * size]:
                    return _bucket(memoryview(data), size, buckets)
    except (struct.error, RecursionError):
        raise ValueError(f"{path} is damaged") from None
    raise ValueError(f"{path} keeps changing")


def _bucket(data: memoryview, size: int, names: tuple[str, ...]) -> dict[bytes, bytes]:
    magic, version, _, root, _ = max((_META.unpack_from(data, at) for at in (0, size)), key=lambda meta: meta[-1])
    if (magic, version) != (_MAGIC, _VERSION):
        raise ValueError("the database has an unknown format")
    page = data[root * size :]
    for name in names:
        value = dict(_items(data, size, page)).get(name.encode())
        if value is None:
            return {}
        (root,) = _BUCKET.unpack_from(value)
        page = data[root * size :] if root else value[_BUCKET.size :]  # a small bucket is stored inline
    return {key: bytes(value) for key, value in _items(data, size, page)}


def _items(data: memoryview, size: int, page: memoryview) -> Iterator[tuple[bytes, memoryview]]:
    flags, count = _PAGE.unpack_from(page)
    for at in range(_PAGE.size, _PAGE.size + count * _LEAF.size, _LEAF.size):
        if flags & _IS_BRANCH:
            yield from _items(data, size, data[_BRANCH.unpack_from(page, at)[0] * size :])
        else:
            offset, key_size, value_size = _LEAF.unpack_from(page, at)
            value_at = at + offset + key_size
            yield bytes(page[at + offset : value_at]), page[value_at : value_at + value_size]
