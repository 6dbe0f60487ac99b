"""Stores a value for each open UDP conversation, so that the next relay or gateway process can reopen it."""

from collections.abc import Iterator
from typing import Any

import msgpack

from appswitch.linux.record_log import RecordLog, read_records
from appswitch.peer.header.datagram import DATA, Datagram
from appswitch.peer.header.party import parse_party, party_bytes


class Journal:
    """A mapping in a file that survives SIGKILL. A value is anything that MessagePack encodes, except None.

    Each record of the file is a key of up to 255 bytes after its length, and then the value. Without one, it removes
    the key. Values cross upgrades, so later versions may only append items to them.
    """

    def __init__(self, path: str) -> None:
        self._records: dict[bytes, bytes] = {}
        for record in read_records(path):
            key = record[1 : 1 + record[0]]
            self._records.pop(key, None)
            if len(record) > 1 + len(key):
                self._records[key] = record
        self._log = RecordLog(path, self._records.values)
        self._pack = msgpack.Packer().pack
        self.close = self._log.close

    def __len__(self) -> int:
        return len(self._records)

    def items(self) -> Iterator[tuple[bytes, Any]]:
        """Yield the keys and values, oldest first. Sequences are tuples. The journal may be changed meanwhile."""
        for key, record in list(self._records.items()):
            yield key, msgpack.unpackb(record[1 + len(key) :], use_list=False)

    def put(self, key: bytes, value: Any) -> None:
        self._records.pop(key, None)
        record = self._records[key] = len(key).to_bytes() + key + self._pack(value)
        self._log.append(record)

    def remove(self, key: bytes) -> None:
        if self._records.pop(key, None) is not None:
            self._log.append(len(key).to_bytes() + key)


def header_fields(first: Datagram) -> tuple[Any, ...]:
    """Return the parts of a client's first datagram that open its conversation, as a value for a `Journal`."""
    endpoints = first.source, first.destination, first.source_port, first.port
    return first.sender, first.instance, endpoints, first.tags, first.party and party_bytes(first.party)


def first_datagram(fields: tuple[Any, ...]) -> Datagram:
    """Rebuild a client's first datagram, without its payload, from the result of `header_fields`."""
    sender, instance, (source, destination, source_port, port), tags, party, *_ = fields
    party = party and parse_party(party, tags)
    return Datagram(DATA, 0, b"", sender, 0, instance, source, destination, source_port, port, tags, b"", party)
