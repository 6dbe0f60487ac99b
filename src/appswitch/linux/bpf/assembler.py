"""A minimal eBPF assembler (Documentation/bpf/standardization/instruction-set.rst), for small programs.

The output is valid only in this process, because `map` refers to a map by its descriptor.
"""

import struct
from typing import NamedTuple

_LDDW, _PSEUDO_MAP_FD = 0x18, 1
_LOAD, _STORE, _STORE_IMMEDIATE, _ATOMIC = 0x61, 0x63, 0x62, 0xC3
_ALU, _JUMP, _REGISTER = 0x07, 0x05, 0x08
_CALL, _EXIT = 0x85, 0x95
_ADD, _MULTIPLY, _SHIFT_RIGHT, _MOV = 0x00, 0x20, 0x70, 0xB0
_JUMPS = {"always": 0x00, "==": 0x10, ">=": 0x30, "&": 0x40, "!=": 0x50, "<": 0xA0}
_SIZES = {1: 0x10, 2: 0x08, 4: 0x00, 8: 0x18}


class Register(NamedTuple):
    number: int


#: R0 holds results. Calls take arguments in R1 to R5 and clobber them, but preserve R6 to R9. R10 is the frame pointer.
R0, R1, R2, R3, R4, R5, R6, R7, R8, R9, R10 = map(Register, range(11))


class _Instruction(NamedTuple):
    code: int
    registers: int
    offset: int | str  # a jump's may be a label
    immediate: int


class Assembler:
    """Collects instructions in order. A jump's target is a label that is placed later. Sizes are in bytes."""

    def __init__(self) -> None:
        self._code: list[_Instruction] = []
        self._labels: dict[str, int] = {}

    def label(self, name: str) -> None:
        self._labels[name] = len(self._code)

    def mov(self, destination: Register, value: Register | int) -> None:
        self._emit_with_operand(_ALU | _MOV, destination, value, 0)

    def add(self, destination: Register, value: Register | int) -> None:
        self._emit_with_operand(_ALU | _ADD, destination, value, 0)

    def multiply(self, destination: Register, value: Register | int) -> None:
        self._emit_with_operand(_ALU | _MULTIPLY, destination, value, 0)

    def shift_right(self, destination: Register, bits: int) -> None:
        self._emit_with_operand(_ALU | _SHIFT_RIGHT, destination, bits, 0)

    def jump(self, target: str, condition: str = "always", left: Register = R0, right: Register | int = 0) -> None:
        """Jump to a label on a condition: "==", "!=", "<", ">=" (both unsigned), "&" (any common bit) or "always"."""
        self._emit_with_operand(_JUMP | _JUMPS[condition], left, right, target)

    def load(self, destination: Register, base: Register, offset: int, size: int) -> None:
        self._emit(_LOAD | _SIZES[size], destination.number | base.number << 4, offset)

    def store(self, base: Register, offset: int, value: Register | int, size: int) -> None:
        if isinstance(value, Register):
            self._emit(_STORE | _SIZES[size], base.number | value.number << 4, offset)
        else:
            self._emit(_STORE_IMMEDIATE | _SIZES[size], base.number, offset, value)

    def store_bytes(self, base: Register, offset: int, data: bytes) -> None:
        """Store constant bytes, four at a time. `offset` and their number must be multiples of four."""
        for index, (word,) in enumerate(struct.iter_unpack("=i", data)):
            self.store(base, offset + 4 * index, word, 4)

    def increment(self, base: Register, offset: int, operand: Register) -> None:
        """Add atomically to a 64-bit value in memory."""
        self._emit(_ATOMIC | _SIZES[8], base.number | operand.number << 4, offset)

    def address(self, destination: Register, offset: int) -> None:
        """Load the address of a stack slot. `offset` is negative."""
        self.mov(destination, R10)
        self.add(destination, offset)

    def map(self, destination: Register, fd: int) -> None:
        """Load a reference to the map with this descriptor, as an argument for a helper."""
        self._emit(_LDDW, destination.number | _PSEUDO_MAP_FD << 4, 0, fd)
        self._emit(0, 0, 0)

    def constant(self, destination: Register, value: int) -> None:
        """Load an unsigned 64-bit number."""
        low, high = struct.unpack("<ii", value.to_bytes(8, "little"))
        self._emit(_LDDW, destination.number, 0, low)
        self._emit(0, 0, 0, high)

    def call(self, helper: int) -> None:
        """Call a kernel helper (bpf-helpers(7))."""
        self._emit(_CALL, 0, 0, helper)

    def exit(self) -> None:
        """End the program with the result in R0."""
        self._emit(_EXIT, 0, 0)

    def assemble(self) -> bytes:
        """Return the program as an array of struct bpf_insn."""
        out = []
        for position, (code, registers, offset, immediate) in enumerate(self._code):
            resolved_offset = self._labels[offset] - position - 1 if isinstance(offset, str) else offset
            out.append(struct.pack("=BBhi", code, registers, resolved_offset, immediate))
        return b"".join(out)

    def _emit_with_operand(self, code: int, destination: Register, operand: Register | int, offset: int | str) -> None:
        if isinstance(operand, Register):
            self._emit(code | _REGISTER, destination.number | operand.number << 4, offset)
        else:
            self._emit(code, destination.number, offset, operand)

    def _emit(self, code: int, registers: int, offset: int | str, immediate: int = 0) -> None:
        self._code.append(_Instruction(code, registers, offset, immediate))
