"""Records the DNS names that clients resolved to outside addresses, so that listings of flows can show them.

The process that answers DNS queries writes them to a ring buffer (`history.py`) in the table's directory.
"""

import logging
import mmap
import os
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux.events.clock import now
from appswitch.linux.storage import reserve
from appswitch.model.address import MAPPED, unpack
from appswitch.table.telemetry import history

log = logging.getLogger("appswitch.flows")

#: The ring of the outside names that flows show. The oldest is overwritten.
_LAYOUT = history.Layout(0, 4096, 256 << 10)
_FILE = "dns-names-1"  # the number is the format version


class DnsNameWriter:
    def __init__(self, directory: str, on_change: Callable[[str, bytes], None] = lambda client, address: None) -> None:
        """`on_change` gets a client and an address whose name is replaced, or may soon be overwritten."""
        self._on_change = on_change
        try:
            with open(os.open(f"{directory}/{_FILE}", os.O_RDWR | os.O_CREAT, 0o600), "r+b") as file:
                reserve(file.fileno(), _LAYOUT.end)
                memory = mmap.mmap(file.fileno(), _LAYOUT.end)
        except OSError as error:
            log.warning("flows will lack DNS names (%s): free space in %s", error.strerror, directory)
            memory = mmap.mmap(-1, _LAYOUT.end)
        self._ring = history.Writer(memoryview(memory), _LAYOUT)
        self._written: dict[tuple[str, bytes], str] = {}

    def add(self, client: str, address: bytes, name: str) -> None:
        """Record that `client` resolved `name` to `address`, which has 4 or 16 bytes."""
        if self._written.get((client, address)) == name:
            return
        self._on_change(client, address)
        text = unpack(MAPPED + address if len(address) == 4 else address)
        generation = self._ring.generation
        self._ring.add(now(), self._ring.describe((client, text, name)))
        is_overwriting = self._ring.generation != generation
        if is_overwriting or len(self._written) >= _LAYOUT.records // 2:
            for key in self._written:
                self._on_change(*key)
            self._written.clear()  # so that names still in use are written again
        self._written[client, address] = name


def read(directory: str) -> dict[tuple[str, str], str]:
    """Map each client and address to the name that the client resolved last."""
    return {(client, address): name for client, address, name in read_all(directory)}


def read_all(directory: str) -> list[tuple[str, str, str]]:
    """Return each recorded client, address and name, oldest first."""
    reading = _read_ring(directory)
    rows = (reading.descriptions[key] for _, key, _ in reading.records)
    return [(client, address, name) for client, address, name in rows]


class Timeline(NamedTuple):
    """The names of one address for one client. `names[0]` holds until `changes[0]` (linux.events.clock), etc."""

    changes: list[int]
    names: list[str | None]


def read_timelines(directory: str) -> dict[tuple[str, str], Timeline]:
    """Map each client and address to the names that it had over time, because several sites may share an address."""
    reading = _read_ring(directory)
    timelines: dict[tuple[str, str], Timeline] = {}
    for timestamp, key, _ in reading.records:
        client, address, name = reading.descriptions[key]
        timeline = timelines.setdefault((client, address), Timeline([], [None]))
        timeline.changes.append(timestamp)
        timeline.names.append(name)
    for timeline in timelines.values():
        if reading.lost and len(set(timeline.names[1:])) == 1:  # the first lookup may have been overwritten
            timeline.names[0] = timeline.names[1]
    return timelines


def _read_ring(directory: str) -> history.Reading:
    with suppress(FileNotFoundError), open(f"{directory}/{_FILE}", "rb") as file:
        if os.fstat(file.fileno()).st_size == _LAYOUT.end:
            return history.read(file.fileno(), _LAYOUT, {})
    return history.Reading("", 0, [], {}, 0)
