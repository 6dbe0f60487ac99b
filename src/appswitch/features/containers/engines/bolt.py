"""Reads a bbolt database, in which Docker and Podman keep their state, while its owner holds the file lock."""

import struct
from collections.abc import Iterator
from pathlib import Path

_MAGIC, _VERSION = 0xED0CDAED, 2
#: A meta page, after the page header: magic, version, page size, root page and transaction ID.
_META = struct.Struct("=16xIII4xQ24xQ")
_PAGE_HEADER = struct.Struct("=8xHH4x")  # flags, number of elements
_BRANCH_ELEMENT = struct.Struct("=8xQ")  # child page
_LEAF_ELEMENT = struct.Struct("=4xIII")  # offset of the key, key size, value size
_BUCKET_HEADER = struct.Struct("=Q8x")  # root page
_IS_BRANCH = 1
_MAX_ATTEMPTS = 20


def read(path: Path, *buckets: str) -> dict[bytes, bytes]:
    """Return the keys and values of a nested bucket, or {} if it does not exist. Raises OSError or ValueError."""
    try:
        for _ in range(_MAX_ATTEMPTS):
            with path.open("rb", buffering=0) as file:
                data = file.read()
                _, _, page_size, _, _ = _META.unpack_from(data)
                file.seek(0)
                # A transaction's pages are only reused after the next one has changed one of the two meta pages.
                if file.read(min(2 * page_size, len(data))) == data[: 2 * page_size]:
                    return _read_bucket(memoryview(data), page_size, buckets)
    except struct.error, RecursionError:
        raise ValueError(f"{path} is damaged") from None
    raise ValueError(f"{path} keeps changing")


def _read_bucket(data: memoryview, page_size: int, names: tuple[str, ...]) -> dict[bytes, bytes]:
    """Read a nested bucket, starting from the meta page with the latest transaction."""
    meta_pages = (_META.unpack_from(data, position) for position in (0, page_size))
    magic, version, _, root, _ = max(meta_pages, key=lambda meta: meta[-1])
    if (magic, version) != (_MAGIC, _VERSION):
        raise ValueError("the database has an unknown format")
    page = data[root * page_size :]
    for name in names:
        if (value := dict(_items(data, page_size, page)).get(name.encode())) is None:
            return {}
        (root,) = _BUCKET_HEADER.unpack_from(value)
        page = data[root * page_size :] if root else value[_BUCKET_HEADER.size :]  # a small bucket is stored inline
    return {key: bytes(value) for key, value in _items(data, page_size, page)}


def _items(data: memoryview, page_size: int, page: memoryview) -> Iterator[tuple[bytes, memoryview]]:
    """Yield the keys and values of the B+tree below this page."""
    flags, count = _PAGE_HEADER.unpack_from(page)
    for position in range(_PAGE_HEADER.size, _PAGE_HEADER.size + count * _LEAF_ELEMENT.size, _LEAF_ELEMENT.size):
        if flags & _IS_BRANCH:
            yield from _items(data, page_size, data[_BRANCH_ELEMENT.unpack_from(page, position)[0] * page_size :])
        else:
            offset, key_size, value_size = _LEAF_ELEMENT.unpack_from(page, position)
            value_start = position + offset + key_size
            yield bytes(page[position + offset : value_start]), page[value_start : value_start + value_size]
