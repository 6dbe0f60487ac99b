"""Divides the ephemeral UDP ports of a virtual IP among its programs, on all hosts. This module does no I/O.

A socket that is bound to port 0 is usually a client's, so it has no row that would show its port to others. Instead,
a program takes its ports from *blocks* that it has published in a record, and avoids the blocks of other programs. Two
hosts can still take one block at the same moment, as two can take one TCP port.
"""

from collections.abc import Iterable
from random import Random
from typing import Any

#: A kind of record, with a program's number as its key. Its value is [virtual IP, [block, …]].
RECORD = "udp-ports"
BLOCK_SIZE = 64
#: A program takes this many blocks before it uses a port again, as long as half of all blocks are free.
BLOCKS_BEFORE_REUSE = 16


def blocks_in(value: Any, vip: bytes) -> list[int]:
    """Return the blocks in a record's value, or none if it is malformed or for another virtual IP."""
    match value:
        case [bytes(address), list(blocks), *_] if address == vip:
            return [block for block in blocks if type(block) is int]
    return []


def choose(bounds: tuple[int, int], taken: Iterable[int], random: Random, *, is_needed: bool) -> int | None:
    """Return a free block with ports within the bounds, or None. Unless `is_needed`, half of them are left free."""
    first, last = bounds
    blocks = range(first // BLOCK_SIZE, last // BLOCK_SIZE + 1)
    free = sorted(set(blocks).difference(taken))
    return random.choice(free) if len(free) > (0 if is_needed else len(blocks) // 2) else None


def ports_of(block: int, random: Random) -> list[int]:
    """Return a block's ports in random order."""
    return random.sample(range(block * BLOCK_SIZE, (block + 1) * BLOCK_SIZE), BLOCK_SIZE)
