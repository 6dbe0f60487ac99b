"""A small assembler for seccomp(2) filters, which are classic BPF. It supports labels and forward jumps."""

import struct
import sys

# Opcodes (linux/bpf_common.h).
_LD_ABS, _JEQ, _JGE, _JSET, _AND, _RET = 0x20, 0x15, 0x35, 0x45, 0x54, 0x06

# The verdicts that a filter can return (linux/seccomp.h).
ALLOW = 0x7FFF0000
NOTIFY = 0x7FC00000
ERRNO = 0x00050000
TRACE = 0x7FF00000
TRAP = 0x00030000

# Offsets in struct seccomp_data.
_NR, _ARCH, _ARGS = 0, 4, 16
_LOW = 0 if sys.byteorder == "little" else 4


class FilterAssembler:
    """Collects instructions in order.

    The jump targets `yes` and `no` are later labels or counts of instructions to skip, and can be at most 255 away.
    """

    def __init__(self) -> None:
        #: Each instruction's code, its jump targets if true and if false, and its value.
        self._code: list[tuple[int, str | int, str | int, int]] = []
        self._labels: dict[str, int] = {}
        self._label_count = 0

    def new_label(self) -> str:
        self._label_count += 1
        return f".{self._label_count}"

    def label(self, name: str) -> None:
        self._labels[name] = len(self._code)

    def load_nr(self) -> None:
        self._code.append((_LD_ABS, 0, 0, _NR))

    def load_arch(self) -> None:
        self._code.append((_LD_ABS, 0, 0, _ARCH))

    def load_arg(self, index: int) -> None:
        """Load the lower 32 bits of a system call's argument, which is all that the kernel reads of an int."""
        self._code.append((_LD_ABS, 0, 0, _ARGS + 8 * index + _LOW))

    def load_upper_half(self, index: int) -> None:
        """Load the upper 32 bits of a system call's argument."""
        self._code.append((_LD_ABS, 0, 0, _ARGS + 8 * index + 4 - _LOW))

    def mask(self, value: int) -> None:
        self._code.append((_AND, 0, 0, value))

    def jump(self, target: str) -> None:
        self._code.append((_JEQ, target, target, 0))

    def jump_equal(self, value: int, yes: str | int = 0, no: str | int = 0) -> None:
        self._code.append((_JEQ, yes, no, value & 0xFFFFFFFF))

    def jump_at_least(self, value: int, yes: str | int = 0, no: str | int = 0) -> None:
        self._code.append((_JGE, yes, no, value & 0xFFFFFFFF))

    def jump_any_bit(self, value: int, yes: str | int = 0, no: str | int = 0) -> None:
        self._code.append((_JSET, yes, no, value & 0xFFFFFFFF))

    def ret(self, action: int) -> None:
        self._code.append((_RET, 0, 0, action))

    def fail(self, errno: int) -> None:
        self.ret(ERRNO | errno)

    def assemble(self) -> bytes:
        """Return the program as an array of struct sock_filter."""
        out = []
        for position, (code, yes, no, value) in enumerate(self._code):
            offsets = [self._labels[to] - position - 1 if isinstance(to, str) else to for to in (yes, no)]
            for target, offset in zip((yes, no), offsets, strict=True):
                if not 0 <= offset <= 255:
                    raise ValueError(f"jump of {offset} instructions to {target!r} is out of reach")
            out.append(struct.pack("HBBI", code, *offsets, value))
        return b"".join(out)
