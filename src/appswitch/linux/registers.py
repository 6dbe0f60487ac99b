"""A stopped tracee's registers, as far as they describe a system call (PTRACE_GETREGSET)."""

from __future__ import annotations

import ctypes
from collections.abc import Sequence
from typing import NamedTuple

from appswitch.linux import arch, ptrace

NO_CALL = -1
_NT_PRSTATUS, _NT_ARM_SYSTEM_CALL = 1, 0x404


class _Layout(NamedTuple):
    """Indexes into the kernel's struct of 64-bit words."""

    words: int
    arguments: tuple[int, ...]
    result: int
    ip: int
    sp: int
    #: Where a program puts the call's number.
    number: int
    #: Where the kernel keeps it during the call; None if it has a register set of its own.
    current: int | None
    #: Bytes of the instruction that makes a call.
    instruction_size: int


_LAYOUT = (
    _Layout(34, (0, 1, 2, 3, 4, 5), result=0, ip=32, sp=31, number=8, current=None, instruction_size=4)
    if arch.MACHINE == "aarch64"
    else _Layout(27, (14, 13, 12, 7, 9, 8), result=10, ip=16, sp=19, number=10, current=15, instruction_size=2)
)
# A tracer has one thread, so one buffer of each kind is enough.
_buffer, _current = ctypes.create_string_buffer(8 * _LAYOUT.words), ctypes.c_int()
_bytes = memoryview(_buffer).cast("B")
_words = _bytes.cast("q")
_words_vector, _current_vector = (
    (ctypes.c_size_t * 2)(ctypes.addressof(buffer), ctypes.sizeof(buffer)) for buffer in (_buffer, _current)
)
_WORDS, _CURRENT = ctypes.addressof(_words_vector), ctypes.addressof(_current_vector)


def result_of(tid: int) -> int:
    """What the call that the thread is leaving returns: a value, or a negative errno. Raises OSError."""
    ptrace.request(ptrace.GETREGSET, tid, _NT_PRSTATUS, _WORDS)
    result: int = _words[_LAYOUT.result]
    return result


def set_last_argument(tid: int, value: int) -> None:
    """Raises OSError."""
    ptrace.request(ptrace.GETREGSET, tid, _NT_PRSTATUS, _WORDS)
    _words[_LAYOUT.arguments[-1]] = value
    ptrace.request(ptrace.SETREGSET, tid, _NT_PRSTATUS, _WORDS)


class Registers:
    """Those of a thread that has stopped in a system call which the kernel has not executed. Methods raise OSError.

    Each method starts from this snapshot, so it also undoes whatever was set before.
    """

    __slots__ = ("_saved", "_tid", "arguments", "ip", "number", "sp")

    def __init__(self, tid: int) -> None:
        ptrace.request(ptrace.GETREGSET, tid, _NT_PRSTATUS, _WORDS)
        self._tid, self._saved = tid, _buffer.raw
        self.number: int = _words[_LAYOUT.number if _LAYOUT.current is None else _LAYOUT.current]
        self.arguments: list[int] = [_words[index] for index in _LAYOUT.arguments]
        self.ip: int = _words[_LAYOUT.ip]
        self.sp: int = _words[_LAYOUT.sp]

    def substitute(self, number: int, arguments: Sequence[int]) -> None:
        """The thread is entering a call: make it this one."""
        self._load(arguments)
        self._store(number)

    def rewind(self, number: int, arguments: Sequence[int]) -> None:
        """The thread has left a call: make it execute the same instruction again, for this one."""
        self._load(arguments)
        _words[_LAYOUT.ip] -= _LAYOUT.instruction_size
        _words[_LAYOUT.number] = number
        self._store(NO_CALL)

    def finish(self, result: int, *, restartable: bool = False) -> None:
        """Make the call return `result`. Only if `restartable` does the kernel act on a code like ERESTARTSYS."""
        self._load(())
        _words[_LAYOUT.result] = result
        self._store(self.number if restartable else NO_CALL)

    def _load(self, arguments: Sequence[int]) -> None:
        _bytes[:] = self._saved
        for index, value in zip(_LAYOUT.arguments, arguments, strict=False):
            _words[index] = value

    def _store(self, current: int) -> None:
        if _LAYOUT.current is None:
            _current.value = current
            ptrace.request(ptrace.SETREGSET, self._tid, _NT_ARM_SYSTEM_CALL, _CURRENT)
        else:
            _words[_LAYOUT.current] = current
        ptrace.request(ptrace.SETREGSET, self._tid, _NT_PRSTATUS, _WORDS)
