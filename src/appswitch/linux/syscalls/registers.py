"""Reads and changes the registers that describe a stopped tracee's system call (PTRACE_GETREGSET), for the tracer."""

import ctypes
from collections.abc import Collection, Sequence
from typing import NamedTuple

from appswitch.linux import arch
from appswitch.linux.process import procmem
from appswitch.linux.syscalls import ptrace

NO_CALL = -1
_NT_PRSTATUS, _NT_ARM_SYSTEM_CALL = 1, 0x404
#: On aarch64: the instruction `svc #0`, and a call number that marks a thread until it returns to its program.
_SVC, _SETTLED = bytes.fromhex("010000d4"), -2


class _Layout(NamedTuple):
    """The kernel's register struct: its size in 64-bit words, and the indexes of the registers in it."""

    words: int
    arguments: tuple[int, ...]
    result: int
    ip: int
    sp: int
    #: The register in which a program passes the call's number.
    number: int
    #: The register in which the kernel keeps that number during the call, or None if it has a separate register set.
    current: int | None
    #: The size of the system call instruction, in bytes.
    instruction_size: int


_LAYOUT = (
    _Layout(34, (0, 1, 2, 3, 4, 5), result=0, ip=32, sp=31, number=8, current=None, instruction_size=4)
    if arch.MACHINE == "aarch64"
    else _Layout(27, (14, 13, 12, 7, 9, 8), result=10, ip=16, sp=19, number=10, current=15, instruction_size=2)
)
INSTRUCTION_SIZE = _LAYOUT.instruction_size
# A tracer has one thread, so one buffer of each kind is enough.
_buffer, _current = ctypes.create_string_buffer(8 * _LAYOUT.words), ctypes.c_int()
_bytes = memoryview(_buffer).cast("B")
_words = _bytes.cast("q")
_words_vector, _current_vector = (
    (ctypes.c_size_t * 2)(ctypes.addressof(buffer), ctypes.sizeof(buffer)) for buffer in (_buffer, _current)
)
_REGISTERS_IOVEC, _CALL_NUMBER_IOVEC = ctypes.addressof(_words_vector), ctypes.addressof(_current_vector)


def are_native(tid: int) -> bool:
    """Return whether a stopped thread has 64-bit registers, as all else in this module requires. Raises OSError."""
    ptrace.request(ptrace.GETREGSET, tid, _NT_PRSTATUS, _REGISTERS_IOVEC)
    size: int = _words_vector[1]  # the kernel stores how much it has written
    _words_vector[1] = len(_buffer)
    return size == len(_buffer)


def result_of(tid: int) -> int:
    """Return the result of the call that the thread is leaving: a value or a negative errno. Raises OSError."""
    ptrace.request(ptrace.GETREGSET, tid, _NT_PRSTATUS, _REGISTERS_IOVEC)
    result: int = _words[_LAYOUT.result]
    return result


def set_last_argument(tid: int, value: int) -> None:
    """Set the sixth argument of the thread's system call. Raises OSError."""
    ptrace.request(ptrace.GETREGSET, tid, _NT_PRSTATUS, _REGISTERS_IOVEC)
    _words[_LAYOUT.arguments[-1]] = value
    ptrace.request(ptrace.SETREGSET, tid, _NT_PRSTATUS, _REGISTERS_IOVEC)


class Registers:
    """A snapshot of a thread that has stopped in a system call, with the call's arguments. Methods raise OSError.

    Each method starts from the snapshot, so it also undoes any earlier change.
    """

    __slots__ = ("_saved", "_tid", "arguments", "ip", "number", "result", "sp")

    def __init__(self, tid: int) -> None:
        ptrace.request(ptrace.GETREGSET, tid, _NT_PRSTATUS, _REGISTERS_IOVEC)
        self._tid, self._saved = tid, _buffer.raw
        self.number: int = _words[_LAYOUT.number if _LAYOUT.current is None else _LAYOUT.current]
        self.arguments: list[int] = [_words[index] for index in _LAYOUT.arguments]
        #: It is valid only if the kernel has executed the call.
        self.result: int = _words[_LAYOUT.result]
        self.ip: int = _words[_LAYOUT.ip]
        self.sp: int = _words[_LAYOUT.sp]

    def substitute(self, number: int, arguments: Sequence[int]) -> None:
        """Replace the call that the thread is entering with this one."""
        self._load(arguments)
        self._store(number)

    def rewind(self, number: int, arguments: Sequence[int]) -> None:
        """Make a thread that has left a call execute the system call instruction again, with this call."""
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
        """Restore the snapshot to the buffer, with these arguments."""
        _bytes[:] = self._saved
        for index, value in zip(_LAYOUT.arguments, arguments, strict=False):
            _words[index] = value

    def _store(self, current: int) -> None:
        """Write the buffer to the thread, with `current` as the number of the call in progress."""
        if _LAYOUT.current is None:
            _set_arm_call(self._tid, current)
        else:
            _words[_LAYOUT.current] = current
        ptrace.request(ptrace.SETREGSET, self._tid, _NT_PRSTATUS, _REGISTERS_IOVEC)


class LeftCalls:
    """Finds the system call that a thread has just left when it stops for a signal. Methods raise OSError.

    x86-64 keeps the call in the registers. aarch64 has by then cleared its number and overwritten its first argument.
    """

    def __init__(self, numbers: Collection[int]) -> None:
        self._numbers = numbers
        #: On aarch64, each thread's last settled call.
        self._settled: dict[int, Registers] = {}

    def find(self, tid: int) -> Registers | None:
        """Return the call, if it is one of `numbers` and has not been settled."""
        call = Registers(tid)
        if call.number not in self._numbers:
            return None
        if _LAYOUT.current is not None:
            return call
        if (first := _arm_first_argument(tid, call)) is None:
            return None
        call.arguments[0] = first
        # The return from a handler looks like the end of the call that it interrupted, but with another first argument.
        last = self._settled.get(tid)
        if last is not None and (last.ip, last.sp) == (call.ip, call.sp) and last.arguments[0] != first:
            return None
        return call

    def settle(self, tid: int, call: Registers, result: int) -> None:
        """Make the call return `result`, and hide it from `find` when further signals follow."""
        call.finish(result)
        if _LAYOUT.current is None:
            _set_arm_call(tid, _SETTLED)
            self._settled[tid] = call

    def forget(self, tid: int) -> None:
        self._settled.pop(tid, None)


def _arm_first_argument(tid: int, call: Registers) -> int | None:
    """Return the first argument of the call that the thread has just left, or None if there is no such call."""
    ptrace.request(ptrace.GETREGSET, tid, _NT_ARM_SYSTEM_CALL, _CALL_NUMBER_IOVEC)
    try:
        if _current.value == _SETTLED or procmem.read(tid, call.ip - len(_SVC), len(_SVC)) != _SVC:
            return None
    except OSError:
        return None
    return ptrace.saved_first_argument(tid)


def _set_arm_call(tid: int, number: int) -> None:
    _current.value = number
    ptrace.request(ptrace.SETREGSET, tid, _NT_ARM_SYSTEM_CALL, _CALL_NUMBER_IOVEC)
