"""Learns whether a server varies the order of a name's addresses, and rotates them in a cached answer if it does.

Most clients use the first address, so a cache would otherwise send all of them to one. Only the addresses move. Names
and compression pointers stay in place, and a signature does not depend on the order (RFC 4034, 6.3).

Each lookup of a name with several addresses is forwarded until the order has changed, or has been the same
`FIXED_AFTER` times. Only then does the cache answer.
"""

from collections.abc import Sequence
from typing import NamedTuple

from appswitch.dns import message as dns

#: An order is deliberate after this many answers in a row. A shuffle of two addresses passes for that once in 128.
FIXED_AFTER = 8
_ADDRESS_SIZES = {dns.A: 4, dns.AAAA: 16}


class AddressOrder(NamedTuple):
    """What a server's answers have shown: that their order varies, or how many in a row have had the same."""

    varies: bool = False
    repeats: int = 1

    @property
    def is_known(self) -> bool:
        return self.varies or self.repeats >= FIXED_AFTER

    def after(self, old: Sequence[bytes], new: Sequence[bytes], *, has_expired: bool) -> AddressOrder:
        """Return what is known once an answer with the addresses `new` has followed one with `old`.

        Addresses that have come or gone do not count. A change after the TTL may be deliberate, so it proves nothing.
        """
        common = set(old) & set(new)
        is_same = len({next((each for each in addresses if each in common), None) for addresses in (old, new)}) == 1
        if is_same and not self.varies:
            return AddressOrder(repeats=self.repeats + 1)
        return AddressOrder(varies=not has_expired)


def address_spans(message: bytes, records: Sequence[dns.ResourceRecord]) -> tuple[slice, ...]:
    """Return where the addresses of records of one type are, or nothing unless they are several of one name."""
    if len(records) < 2:
        return ()
    first = records[0]
    owners = message[first.offset : first.fields], dns.pointer(first.offset)
    for record in records:
        is_address = record.rclass == dns.IN and record.end - record.data == _ADDRESS_SIZES.get(record.rtype)
        if not is_address or message[record.offset : record.fields] not in owners:
            return ()
    return tuple(slice(record.data, record.end) for record in records)


def rotate(message: bytes, spans: Sequence[slice]) -> bytes:
    """Return the message with its first address moved to the end."""
    rotated = bytearray(message)
    for index, span in enumerate(spans):
        rotated[spans[index - 1]] = message[span]
    return bytes(rotated)
