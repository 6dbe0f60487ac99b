"""Lets the service table's other writers run between the transactions of a large change.

LMDB's write lock is not fair: a writer that releases it and asks again immediately beats those that were woken for it.
So each waiting writer holds a shared lock on a common file, and a large change continues only when none does. These are
open file description locks (fcntl(2)), which the kernel releases when a process dies. Only large changes wait for them.
"""

from __future__ import annotations

import fcntl
import os
import struct
import time

FILE_NAME = "turns"
#: Seconds that a large change sleeps before it checks for waiters. A process that has just slept keeps its processor
#: for a while. Without the pause it would often be preempted in a transaction, while holding the write lock.
PAUSE = 0.0002
#: The maximum wait in seconds before each transaction, because a waiter may be stopped, or may keep returning.
MAX_WAIT = 0.01

_FLOCK = struct.Struct("hhqqi4x")


def _flock(kind: int) -> bytes:
    return _FLOCK.pack(kind, os.SEEK_SET, 0, 1, 0)


_ANNOUNCE, _WITHDRAW, _TEST = _flock(fcntl.F_RDLCK), _flock(fcntl.F_UNLCK), _flock(fcntl.F_WRLCK)


class Turns:
    """One process's handle on the lock file. Waiting writers hold the lock shared, so they never block each other."""

    def __init__(self, path: str | None) -> None:
        """Open the lock file in the table's directory `path`, which is None for a process that never writes."""
        self._fd = -1
        if path is not None:
            self._fd = os.open(os.path.join(path, FILE_NAME), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def announce(self) -> None:
        """Announce that this process is waiting for the write lock."""
        try:
            fcntl.fcntl(self._fd, fcntl.F_OFD_SETLK, _ANNOUNCE)
        except OSError:
            pass  # out of kernel memory: compete for the lock unannounced

    def withdraw(self) -> None:
        """Withdraw the announcement, after getting the write lock or giving up."""
        try:
            fcntl.fcntl(self._fd, fcntl.F_OFD_SETLK, _WITHDRAW)
        except OSError:
            pass

    def others_wait(self) -> bool:
        """Return whether another process, or another handle of this one, is waiting for the write lock."""
        lock: bytes = fcntl.fcntl(self._fd, fcntl.F_OFD_GETLK, _TEST)
        return bool(_FLOCK.unpack(lock)[0] != fcntl.F_UNLCK)

    def give_way(self) -> None:
        """Sleep at least once, and then until no other writer waits or MAX_WAIT has passed."""
        deadline = time.monotonic() + MAX_WAIT
        while True:
            time.sleep(PAUSE)
            if not self.others_wait() or time.monotonic() >= deadline:
                return
