"""A file that says until when other hosts may have a refusal lease for a port (`model.cluster.refusal_lease`).

The relay writes it before it checks that a port is closed, and a worker reads it after it has opened one. So at least
one of them notices the other. Ports are hashed into slots, and a collision only costs a worker a message to the relay.
The times are monotonic. They are not in LMDB, because each write there invalidates cached routes.
"""

import errno
import os
import struct
from zlib import crc32

from appswitch.model.cluster.refusal_lease import DURATION, ServicePort

#: Ports are hashed into this many groups. Opening another port of a leased group costs one local message.
SLOTS = 512
_TIME = struct.Struct("=d")


class LeaseExpiries:
    """The file in the table's `directory`. It is created for the first lease."""

    def __init__(self, directory: str) -> None:
        self._path = f"{directory}/refusal-leases"

    def extend(self, port: ServicePort, now: float) -> None:
        """Record a lease that begins now. Raises OSError if the disk is full."""
        with open(os.open(self._path, os.O_WRONLY | os.O_CREAT, 0o600), "wb", buffering=0) as file:
            if os.pwrite(file.fileno(), _TIME.pack(now + DURATION), slot_of(port) * _TIME.size) < _TIME.size:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def of(self, port: ServicePort, now: float) -> float:
        """Return a time by which all present leases for the port have expired."""
        return self._read(slot_of(port), 1, now)[0]

    def by_slot(self, now: float) -> list[float]:
        return self._read(0, SLOTS, now)

    def _read(self, first: int, count: int, now: float) -> list[float]:
        latest = now + DURATION
        size = count * _TIME.size
        try:
            with open(self._path, "rb", buffering=0) as file:
                stored = os.pread(file.fileno(), size, first * _TIME.size)
        except FileNotFoundError:
            stored = b""
        except OSError:  # no descriptor is available, so assume the worst
            return [latest] * count
        return [min(latest, expiry) for (expiry,) in _TIME.iter_unpack(stored.ljust(size, b"\0"))]


def slot_of(port: ServicePort) -> int:
    return crc32(struct.pack("!16sHB", *port)) % SLOTS
