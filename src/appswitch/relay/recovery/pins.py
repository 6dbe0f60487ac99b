"""Pins: a small value for each UDP conversation, stored in a file that the next relay or gateway process reads.

They let a conversation keep its server across a restart. The file is an array of records: the digest of a key, then
its value. A free record is all zeros. Every change is written immediately, so the pins also survive SIGKILL. If the
disk is full, they last only as long as the process.
"""

import logging
import os
from collections import OrderedDict
from contextlib import suppress
from hashlib import blake2b

DIGEST_SIZE, VALUE_SIZE = 14, 18
_RECORD_SIZE = DIGEST_SIZE + VALUE_SIZE
_FREE = bytes(_RECORD_SIZE)

log = logging.getLogger("appswitch.relay")


def digest(key: bytes) -> bytes:
    return blake2b(key, digest_size=DIGEST_SIZE).digest()


class Pins:
    """The file of pins. A pin is idle while no conversation uses it; beyond `capacity`, the oldest idle one goes."""

    def __init__(self, path: str, capacity: int) -> None:
        self._capacity, self._fd = capacity, -1
        data = b""
        with suppress(OSError), open(path, "rb") as file:
            data = file.read()
        offsets = range(0, len(data) - _RECORD_SIZE + 1, _RECORD_SIZE)
        records = (data[offset : offset + _RECORD_SIZE] for offset in offsets)
        values = {record[:DIGEST_SIZE]: record[DIGEST_SIZE:] for record in records if record != _FREE}
        #: The slot number and the value of each pin.
        self._pins = {key: (slot, value) for slot, (key, value) in enumerate(values.items())}
        self._idle = OrderedDict.fromkeys(values)
        self._free_slots: list[int] = []
        try:
            # Write a new file, because the previous gateway process may still write to the old one.
            self._fd = os.open(f"{path}.new", os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
            os.write(self._fd, b"".join(key + value for key, value in values.items()))
            os.rename(f"{path}.new", path)
        except OSError as error:
            log.info("UDP conversations may change their instance at the next upgrade: %s", error)

    def close(self) -> None:
        """Leave the file as it is now. Later changes are not written."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def get(self, key: bytes) -> bytes | None:
        """Return the pin's value, padded with zeros to VALUE_SIZE, or None."""
        entry = self._pins.get(key)
        return None if entry is None else entry[1]

    def is_idle(self, key: bytes) -> bool:
        return key in self._idle

    def has_idle(self) -> bool:
        return bool(self._idle)

    def use(self, key: bytes, value: bytes = b"") -> None:
        """Create or replace a pin, and mark it as in use."""
        if key in self._pins:
            self.remove(key)
        if len(self._pins) >= self._capacity and self._idle:
            self.remove(next(iter(self._idle)))
        slot = self._free_slots.pop() if self._free_slots else len(self._pins)
        value = value.ljust(VALUE_SIZE, b"\0")
        self._pins[key] = slot, value
        self._write(slot, key + value)

    def release(self, key: bytes) -> None:
        """Make the pin idle. It is kept, so that its conversation can resume."""
        if key in self._pins:
            self._idle[key] = None

    def remove(self, key: bytes) -> None:
        if (entry := self._pins.pop(key, None)) is not None:
            self._idle.pop(key, None)
            self._free_slots.append(entry[0])
            self._write(entry[0], _FREE)

    def _write(self, slot: int, record: bytes) -> None:
        try:
            os.pwrite(self._fd, record, slot * _RECORD_SIZE)
        except OSError:
            pass  # the disk is full, or the file is closed
