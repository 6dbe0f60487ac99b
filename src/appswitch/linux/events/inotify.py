"""Reports changes to the files of a directory (inotify(7))."""

import os
import struct
lazy from collections.abc import Collection, Iterator

from appswitch.linux import libc

MODIFY = 0x2
ATTRIB = 0x4
CLOSE_WRITE = 0x8
MOVED_TO = 0x80
CREATE = 0x100
DELETE = 0x200
MOVE_SELF = 0x800
DONT_FOLLOW = 0x2000000
IS_DIR = 0x40000000
_QUEUE_OVERFLOW = 0x4000
_EVENT = struct.Struct("=iIII")  # struct inotify_event: watch, mask, cookie, length of the name
_READ_SIZE = 65536


def create() -> int:
    """Return a new, non-blocking instance."""
    return libc.call("inotify_init1", os.O_NONBLOCK | os.O_CLOEXEC)


def watch(instance: int, path: str, mask: int) -> int:
    """Watch a directory or a file, and return the number of the watch."""
    return libc.call("inotify_add_watch", instance, os.fsencode(path), mask)


def unwatch(instance: int, number: int) -> None:
    libc.call("inotify_rm_watch", instance, number)


def discard_events(instance: int) -> None:
    """Read a batch of events, and ignore them."""
    os.read(instance, _READ_SIZE)


def watches_about(instance: int, wanted: bytes) -> set[int] | None:
    """Read a batch of events, and return the watches that report a file with this name, or None if some were lost."""
    batch = list(_parse(os.read(instance, _READ_SIZE)))
    if any(mask & _QUEUE_OVERFLOW for _, mask, _ in batch):
        return None
    return {number for number, _, name in batch if name == wanted}


def concerns(instance: int, names: Collection[bytes]) -> bool:
    """Read a batch of events, and return whether one is about a file with one of these names, or some were lost."""
    return any(mask & _QUEUE_OVERFLOW or name in names for mask, name in read_events(instance))


def read_events(instance: int) -> Iterator[tuple[int, bytes]]:
    """Read a batch of events, as `events` yields them."""
    return events(os.read(instance, _READ_SIZE))


def events(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the mask and file name of each inotify(7) event."""
    return ((mask, name) for _, mask, name in _parse(data))


def _parse(data: bytes) -> Iterator[tuple[int, int, bytes]]:
    offset = 0
    while offset + _EVENT.size <= len(data):
        number, mask, _, length = _EVENT.unpack_from(data, offset)
        offset += _EVENT.size + length
        yield number, mask, data[offset - length : offset].rstrip(b"\0")
