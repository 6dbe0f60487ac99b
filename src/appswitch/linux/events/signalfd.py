"""Wraps signalfd(2), which delivers signals through a descriptor so that they never interrupt a system call."""

import os
import signal
import struct
from typing import NamedTuple

from appswitch.linux.libc import call

_SIGSET_SIZE = 128  # sizeof(sigset_t)
#: `struct signalfd_siginfo`: the signal, its code and its sender.
_INFO = struct.Struct("=I4xiI112x")
_SI_KERNEL = 0x80
#: The most signals that one read returns. This is more than there are without a queue.
_MAX_SIGNALS = 64


class ReceivedSignal(NamedTuple):
    number: int
    code: int
    sender: int

    @property
    def is_from_kernel(self) -> bool:
        """Whether a terminal or a timer has sent it."""
        return self.code == _SI_KERNEL

    @property
    def is_sent(self) -> bool:
        """Whether it is more than a notice about one of the receiver's own children or descriptors."""
        return self.code <= 0 or self.is_from_kernel


def block_all(watched: signal.Signals) -> int:
    """Block all signals in this thread. Return a descriptor that becomes readable when `watched` arrives."""
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    mask = (1 << (watched - 1)).to_bytes(_SIGSET_SIZE, "little")
    return call("signalfd", -1, mask, os.O_NONBLOCK | os.O_CLOEXEC)


def open_for_all() -> int:
    """Return a descriptor for all blocked signals. After a fork, each process reads its own from it."""
    return call("signalfd", -1, b"\xff" * _SIGSET_SIZE, os.O_NONBLOCK | os.O_CLOEXEC)


def read_all(fd: int) -> list[ReceivedSignal]:
    """Return the pending signals, without waiting."""
    try:
        return [ReceivedSignal(*fields) for fields in _INFO.iter_unpack(os.read(fd, _MAX_SIGNALS * _INFO.size))]
    except BlockingIOError:
        return []
