"""Wraps signalfd(2), which delivers signals through a descriptor so that they never interrupt a system call."""

import os
import signal

from appswitch.linux.libc import call

_SIGSET_SIZE = 128  # sizeof(sigset_t)


def block_all(watched: signal.Signals) -> int:
    """Block all signals in this thread. Return a descriptor that becomes readable when `watched` arrives."""
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    mask = (1 << (watched - 1)).to_bytes(_SIGSET_SIZE, "little")
    return call("signalfd", -1, mask, os.O_NONBLOCK | os.O_CLOEXEC)
