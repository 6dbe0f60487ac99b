"""Judges a classic socket filter (socket(7), SO_ATTACH_FILTER) by running it on the packets of an ordinary client.

A TCP socket's filter sees a segment from its TCP header on. Only the header's length and flags are given here. All else
is unknown, so a jump that depends on it is followed both ways. A filter that lets a client's SYN and data pass on every
path keeps nobody out, although it may tune a server by dropping bare acknowledgements, for example.
"""

import operator
import struct
from collections.abc import Callable, Iterator
from typing import NamedTuple

#: struct sock_filter: the code, the jumps if true and if false, and the constant.
INSTRUCTION = struct.Struct("=HBBI")
#: A filter that takes more steps than this for one packet counts as one that drops it.
_MAX_STEPS = 8192
# The classes of instructions, and the modes of a load (linux/bpf_common.h).
_LD, _LDX, _ST, _STX, _ALU, _JMP, _RET, _MISC = range(8)
_IMM, _ABS, _IND, _MEM, _LEN = range(0, 0xA0, 0x20)
_CLASS, _MODE, _SIZE, _OPERATION = 0x07, 0xE0, 0x18, 0xF0
_SIZES = {0x00: 4, 0x08: 2, 0x10: 1}
_USES_X, _RETURNS_A, _TO_A = 0x08, 0x10, 0x80
_DIV, _MOD = 0x30, 0x90
_ARITHMETIC: dict[int, Callable[[int, int], int]] = {
    0x00: operator.add,
    0x10: operator.sub,
    0x20: operator.mul,
    _DIV: operator.floordiv,
    0x40: operator.or_,
    0x50: operator.and_,
    0x60: lambda a, bits: a << bits % 32,
    0x70: lambda a, bits: a >> bits % 32,
    0x80: lambda a, _: -a,
    _MOD: operator.mod,
    0xA0: operator.xor,
}
_TESTS: dict[int, Callable[[int, int], object]] = {
    0x10: operator.eq,
    0x20: operator.gt,
    0x30: operator.ge,
    0x40: operator.and_,
}
_WORD = 0xFFFFFFFF
#: Offsets from this one on are negative. They lead to the lower layers' headers, and to facts such as the device.
_OUTSIDE_SEGMENT = 0x80000000
_PORTS_SIZE = 4
_LENGTH_OFFSET, _FLAGS_OFFSET = 12, 13
_SYN, _DATA = 0x02, 0x18


class _Segment(NamedTuple):
    flags: int
    header_size: int
    size: int


class _Machine(NamedTuple):
    """The state before the instruction `at`. An unknown value is None."""

    at: int = 0
    a: int | None = 0
    x: int | None = 0
    memory: tuple[int | None, ...] = (None,) * 16


class _Dropped(Exception):
    """The filter may drop the segment."""


_SEGMENTS = (_Segment(_SYN, 40, 40), _Segment(_DATA, 32, 33), _Segment(_DATA, 32, 1432))


def admits_everybody(code: bytes) -> bool:
    """Return whether any client's SYN and data pass a filter, given as an array of struct sock_filter."""
    instructions = list(INSTRUCTION.iter_unpack(code))
    return all(_always_passes(instructions, segment) for segment in _SEGMENTS)


def reads_addresses(code: bytes) -> bool:
    """Return whether a filter looks at a segment's ports, or at the headers that surround it."""
    return any(
        opcode & _CLASS in (_LD, _LDX)
        and opcode & _MODE not in (_IMM, _MEM, _LEN)
        and (constant >= _OUTSIDE_SEGMENT or (constant < _PORTS_SIZE and opcode & _MODE != _IND))
        for opcode, _, _, constant in INSTRUCTION.iter_unpack(code)
    )


def _always_passes(instructions: list[tuple[int, ...]], segment: _Segment) -> bool:
    seen, open_paths = {_Machine()}, [_Machine()]
    try:
        while open_paths and len(seen) <= _MAX_STEPS:
            machine = open_paths.pop()
            following = set(_step(machine._replace(at=machine.at + 1), instructions[machine.at], segment)) - seen
            seen |= following
            open_paths += following
    except _Dropped, LookupError:  # the kernel would refuse a filter that causes the latter
        return False
    return not open_paths


def _step(machine: _Machine, instruction: tuple[int, ...], segment: _Segment) -> Iterator[_Machine]:
    """Yield the states that may follow an instruction. Raises _Dropped."""
    opcode, if_true, if_false, constant = instruction
    kind, operation = opcode & _CLASS, opcode & _OPERATION
    a, operand = machine.a, machine.x if opcode & _USES_X else constant
    if kind == _LD:
        yield machine._replace(a=_load(machine, opcode, constant, segment))
    elif kind == _LDX:
        yield machine._replace(x=_load(machine, opcode, constant, segment))
    elif kind in (_ST, _STX):
        memory = list(machine.memory)
        memory[constant] = a if kind == _ST else machine.x
        yield machine._replace(memory=tuple(memory))
    elif kind == _ALU:
        if operation in (_DIV, _MOD) and not operand:
            raise _Dropped
        yield machine._replace(a=None if a is None or operand is None else _ARITHMETIC[operation](a, operand) & _WORD)
    elif kind == _JMP and not operation:
        yield machine._replace(at=machine.at + constant)
    elif kind == _JMP:
        outcomes = (True, False) if a is None or operand is None else (_TESTS[operation](a, operand),)
        yield from (machine._replace(at=machine.at + (if_true if outcome else if_false)) for outcome in outcomes)
    elif kind == _MISC:
        yield machine._replace(a=machine.x) if opcode & _TO_A else machine._replace(x=a)
    elif not (a if opcode & _RETURNS_A else constant):
        raise _Dropped


def _load(machine: _Machine, opcode: int, constant: int, segment: _Segment) -> int | None:
    """Return the value that an instruction loads. Raises _Dropped if that may be beyond the segment's end."""
    mode = opcode & _MODE
    if mode == _MEM:
        return machine.memory[constant]
    if mode in (_IMM, _LEN):
        return constant if mode == _IMM else segment.size
    if (base := machine.x if mode == _IND else 0) is None:
        raise _Dropped
    if (start := (base + constant) & _WORD) >= _OUTSIDE_SEGMENT:
        return None
    offsets = range(start, start + _SIZES[opcode & _SIZE])
    if offsets.stop > segment.size:
        raise _Dropped
    known = {_LENGTH_OFFSET: segment.header_size << 2, _FLAGS_OFFSET: segment.flags}
    if not known.keys() >= set(offsets):
        return None
    value = int.from_bytes(bytes(known[offset] for offset in offsets))
    return value if mode in (_ABS, _IND) else 4 * (value & 0xF)
