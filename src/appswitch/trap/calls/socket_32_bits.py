"""Refuses socket() of a 32-bit program, and tells the user why. See `launch/filter_32_bits.py`."""

import errno
import socket
import sys
from collections import deque

from appswitch.launch.filter_32_bits import TABLE
from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.program import Failure, TrappedProgram
from appswitch.trap.worker import Worker

#: The calls' numbers. No trapped call of the 64-bit table has one of them.
NUMBERS = [number for number in (TABLE.socket, TABLE.socketcall) if number]
_NOTICE = "a 32-bit program cannot use the network here: use its 64-bit build, or run it without AppSwitch"
_MAX_NOTIFIED = 256
#: The latest programs that have got the notice.
_notified: deque[int] = deque(maxlen=_MAX_NOTIFIED)


def refuse(worker: Worker, program: TrappedProgram, call: Call) -> None:
    family = call.a0 & 0xFFFFFFFF
    if call.nr == TABLE.socketcall:  # its second argument points to those of socket()
        family = int.from_bytes(program.read(call, call.a1 & 0xFFFFFFFF, 4), sys.byteorder)
    # The C library tries Unix sockets even in programs that need no network.
    if family in (socket.AF_INET, socket.AF_INET6) and program.number not in _notified:
        _notified.append(program.number)
        worker.notices.send(program, _NOTICE)
    raise Failure(errno.ENOSYS)
