"""Edits the registers that the kernel has saved on a thread's stack for the return from a signal handler.

That is how a tracer restarts an interrupted call. It cannot do so in the thread's own registers when the signal is
reported, because aarch64 has by then made its choice from a copy of the result.
"""

import errno
import struct

from appswitch.linux import arch
from appswitch.linux.process import procmem
from appswitch.linux.syscalls.registers import INSTRUCTION_SIZE, Registers

_IS_ARM = arch.MACHINE == "aarch64"
#: The offsets of the result register and of the instruction pointer in struct rt_sigframe.
_RESULT_OFFSET = 312 if _IS_ARM else 152
_IP_OFFSET = 568 if _IS_ARM else 176
_SVC = bytes.fromhex("010000d4")  # the system call instruction of aarch64
_ERESTARTSYS = 512
_WORD = struct.Struct("=q")


def may_be_interrupted(tid: int, call: Registers) -> bool:
    """Return whether a thread that has stopped for a signal may have left a call that only SA_RESTART would restart."""
    if not _IS_ARM:
        return call.result == -_ERESTARTSYS
    try:
        return procmem.read(tid, call.ip, len(_SVC)) == _SVC
    except OSError:
        return False


class SignalFrame:
    """The frame of a thread that has stopped before its handler's first instruction. Methods raise OSError.

    `call` has the thread's registers from the stop for that signal.
    """

    def __init__(self, tid: int, call: Registers) -> None:
        self._tid = tid
        self._call = call
        self._address = Registers(tid).sp
        #: The address of the system call instruction. aarch64 reports a signal with the thread already rewound.
        self._instruction = call.ip if _IS_ARM else call.ip - INSTRUCTION_SIZE

    @property
    def exists(self) -> bool:
        """Whether the signal has a handler. Otherwise the kernel restarts the call."""
        return self._address != self._call.sp

    def fails_call(self) -> bool:
        """Return whether the call will return EINTR after the handler."""
        returns_from_call = self._read(_IP_OFFSET) == self._instruction + INSTRUCTION_SIZE
        return returns_from_call and self._read(_RESULT_OFFSET) == -errno.EINTR

    def restart_call(self) -> None:
        """Make the thread repeat the call after the handler, as SA_RESTART does."""
        overwritten = self._call.arguments[0] if _IS_ARM else self._call.number
        procmem.write_unchecked(
            self._tid,
            self._address + _RESULT_OFFSET,
            _WORD.pack(overwritten),
            self._address + _IP_OFFSET,
            _WORD.pack(self._instruction),
        )

    def _read(self, offset: int) -> int:
        return int(_WORD.unpack(procmem.read(self._tid, self._address + offset, _WORD.size))[0])
