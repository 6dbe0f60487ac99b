"""Never waits for a descriptor that a user has supplied, whatever that user does with a copy of it.

Copies share O_NONBLOCK, so the user can clear it at any time. Calls on sockets therefore pass MSG_DONTWAIT. This
module is for the calls that have no such flag.
"""

import ctypes
import errno
import os
import signal
import struct
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from appswitch.linux import libc
from appswitch.linux.arch import NR

#: The signal that `interrupted` uses. A process that reads its signals with `signal.set_wakeup_fd` must ignore it.
SIGNAL = signal.SIGALRM
#: Seconds for which a call within `interrupted` may wait.
_INTERVAL = 0.01
_RWF_NOWAIT = 8  # linux/fs.h; for sockets and TUN devices since Linux 6.4
#: Whether the kernel has that flag. Without it, the user can still win a race against our call.
_has_nowait = True
#: A Python that was built for an old C library, as conda's and uv's are, cannot pass flags to those calls.
_python_passes_flags = hasattr(os, "RWF_NOWAIT")
#: The arguments of those calls that never change. Converting them for each packet would take as long as the call.
_PREADV2, _PWRITEV2, _ONE_VECTOR, _NO_OFFSET, _OFFSET_HIGH_WORD, _FLAGS = (
    ctypes.c_long.from_param(value) for value in (NR.preadv2, NR.pwritev2, 1, -1, 0, _RWF_NOWAIT)
)
_IOVEC = struct.Struct("@PN")
_BufferStart = ctypes.c_char * 0
_syscall = libc.libc.syscall


def read_into(fd: int, buffer: memoryview) -> int:
    """Read from a socket or a TUN device. Raises BlockingIOError if it has nothing."""
    if _has_nowait:
        try:
            if _python_passes_flags:
                return os.preadv(fd, (buffer,), -1, _RWF_NOWAIT)
            return _transfer(_PREADV2, fd, buffer)
        except OSError as error:
            if not _lacks_nowait(error):
                raise
    os.set_blocking(fd, False)
    return os.readv(fd, (buffer,))


def write(fd: int, parts: Sequence[bytes | bytearray | memoryview]) -> int:
    """Write one packet to a socket or a TUN device. Raises BlockingIOError if it is full."""
    if _has_nowait:
        try:
            if _python_passes_flags:
                return os.pwritev(fd, parts, -1, _RWF_NOWAIT)
            return _transfer(_PWRITEV2, fd, bytearray().join(parts))
        except OSError as error:
            if not _lacks_nowait(error):
                raise
    os.set_blocking(fd, False)
    return os.writev(fd, parts)


def _transfer(number: object, fd: int, buffer: bytearray | memoryview) -> int:
    """Make the system call preadv2 or pwritev2 with RWF_NOWAIT."""
    vector = _IOVEC.pack(ctypes.addressof(_BufferStart.from_buffer(buffer)), len(buffer))
    size: int = _syscall(number, fd, vector, _ONE_VECTOR, _NO_OFFSET, _OFFSET_HIGH_WORD, _FLAGS)
    if size < 0:
        raise libc.last_error()
    return size


def _lacks_nowait(error: OSError) -> bool:
    """Return and remember whether an error means that RWF_NOWAIT is not supported."""
    global _has_nowait
    _has_nowait = error.errno != errno.EOPNOTSUPP
    return not _has_nowait


@contextmanager
def interrupted(*fds: int) -> Iterator[None]:
    """Interrupt each call of the block that waits, and make `fds` non-blocking before Python repeats it.

    This also ends the wait of a TCP socket with SO_LINGER. Any call that drops the last reference to one has that wait,
    even close(2) or recv(2) on a Unix socket with such a socket in its queue. Use this only in the main thread.
    """

    def make_nonblocking(*_: object) -> None:
        for fd in fds:
            os.set_blocking(fd, False)

    make_nonblocking()
    previous_handler = signal.signal(SIGNAL, make_nonblocking)
    previous_timer = signal.setitimer(signal.ITIMER_REAL, _INTERVAL, _INTERVAL)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, *previous_timer)
        # Another thread may not have taken the signal yet, so the default action, which kills, is not restored.
        signal.signal(SIGNAL, previous_handler if callable(previous_handler) else lambda *_: None)
