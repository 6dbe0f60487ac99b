"""Chooses the port for a UDP bind() to port 0, so that no other program of the same name has it.

`model.serving.port_blocks` explains how the programs share the range.
"""

import random
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field

from appswitch.model.service import UDP
from appswitch.model.serving import port_blocks
from appswitch.model.serving.port_blocks import BLOCK_SIZE, BLOCKS_BEFORE_REUSE, RECORD
from appswitch.table.store import Table
from appswitch.trap.addresses.port_claims import locked_ports
from appswitch.trap.program import TrappedProgram

_random = random.SystemRandom()


@dataclass(slots=True)
class _Share:
    """A program's blocks. Their ports are `unused`, or else `used`, where the least recently used comes first."""

    blocks: list[int]
    unused: list[int] = field(default_factory=list)
    used: deque[int] = field(default_factory=deque)


class UdpPorts:
    def __init__(self, table: Table) -> None:
        self._table = table
        self._shares: dict[int, _Share] = {}

    def candidates(self, program: TrappedProgram, bounds: tuple[int, int]) -> Iterator[int]:
        """Yield the ports to try, within these bounds. There may be none, as when all blocks are taken."""
        first, last = bounds
        for port in self._ports(program, bounds):
            if first <= port <= last and not self._table.lookup(program.identity.vip, port, UDP)[0]:
                yield port

    def forget_program(self, program: TrappedProgram) -> None:
        """Forget a program that has ended. Its record is deleted along with its rows."""
        self._shares.pop(program.number, None)

    def _ports(self, program: TrappedProgram, bounds: tuple[int, int]) -> Iterator[int]:
        share = self._shares.get(program.number) or self._recover(program)
        if not share.unused and len(share.blocks) < BLOCKS_BEFORE_REUSE:
            self._add_block(program, share, bounds, is_needed=not share.blocks)
        yield from _take_unused(share)
        for _ in range(min(len(share.used), BLOCK_SIZE)):
            share.used.rotate(-1)
            yield share.used[-1]
        self._add_block(program, share, bounds, is_needed=True)
        yield from _take_unused(share)

    def _recover(self, program: TrappedProgram) -> _Share:
        """Return a program's share at its first use. An earlier worker may have published blocks for it."""
        blocks = port_blocks.blocks_in(self._table.records.get(RECORD, str(program.number)), program.identity.vip)
        ports = (port for block in blocks for port in port_blocks.ports_of(block, _random))
        share = self._shares[program.number] = _Share(blocks, used=deque(ports))
        return share

    def _add_block(self, program: TrappedProgram, share: _Share, bounds: tuple[int, int], *, is_needed: bool) -> None:
        vip, records = program.identity.vip, self._table.records
        try:
            with locked_ports(program):
                taken = (block for each in records.of_kind(RECORD) for block in port_blocks.blocks_in(each.value, vip))
                if (block := port_blocks.choose(bounds, taken, _random, is_needed=is_needed)) is None:
                    return
                records.put(RECORD, str(program.number), [vip, [*share.blocks, block]])
        except OSError:  # the disk is full, so the kernel chooses
            return
        share.blocks.append(block)
        share.unused = port_blocks.ports_of(block, _random)


def _take_unused(share: _Share) -> Iterator[int]:
    while share.unused:
        share.used.append(share.unused.pop())
        yield share.used[-1]
