"""Decompresses memberlist's LZW (Go's compress/lzw; GIF89a, appendix F): LSB first, 8-bit literals, 9-12 bit codes."""

from appswitch.cluster.gossip.refused import Rejected

_CLEAR, _END = 256, 257
_MAX_CODE_BITS = 12


def expand(data: bytes, limit: int) -> bytes:
    """Return the decompressed data. Raises Rejected if it is malformed, or as soon as it exceeds `limit` bytes."""
    table: list[bytes] = []
    literals = [bytes([octet]) for octet in range(256)] + [b"", b""]  # the last two fill the codes _CLEAR and _END
    out: list[bytes] = []
    size = 0
    width, bits, bit_count = 9, 0, 0
    previous = b""
    for octet in data:
        bits |= octet << bit_count
        bit_count += 8
        if bit_count < width:
            continue
        code = bits & ((1 << width) - 1)
        bits >>= width
        bit_count -= width
        if code == _CLEAR:
            table, width, previous = literals.copy(), 9, b""
            continue
        if code == _END:
            return b"".join(out)
        if not table:
            table = literals.copy()
        if code < len(table):
            entry = table[code]
        elif code == len(table) and previous:
            entry = previous + previous[:1]
        else:
            raise Rejected("malformed", "LZW code that stands for nothing")
        size += len(entry)
        if size > limit:
            raise Rejected("oversized", f"more than {limit} octets after decompression")
        out.append(entry)
        if previous and len(table) < 1 << _MAX_CODE_BITS:
            table.append(previous + entry[:1])
        previous = entry
        # The next code may refer to the entry that is still incomplete, whose number will be len(table).
        if len(table) >= 1 << width and width < _MAX_CODE_BITS:
            width += 1
    raise Rejected("malformed", "LZW data without an end")
