"""Access to the service table's LMDB environment, shared by all parts of the table: databases, transactions and scans.

LMDB's write lock is not fair: a writer that releases it and asks again immediately beats those that were woken for it.
So each waiting writer holds a shared lock on the file `turns`, and a large change continues only when none does. These
are open file description locks (fcntl(2)), which the kernel releases when a process dies.
"""

import errno
import fcntl
import os
import struct
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

import lmdb

from appswitch.table import offload_token
from appswitch.table.generations import Generations

#: Seconds that a large change sleeps before it checks for waiters. A process that has just slept keeps its processor
#: for a while. Without the pause it would often be preempted in a transaction, while holding the write lock.
PAUSE = 0.0002
#: The maximum wait in seconds before each transaction, because a waiter may be stopped, or may keep returning.
MAX_WAIT = 0.01

_FLOCK = struct.Struct("hhqqi4x")  # struct flock
_SHARED, _UNLOCKED, _EXCLUSIVE = (
    _FLOCK.pack(kind, os.SEEK_SET, 0, 1, 0) for kind in (fcntl.F_RDLCK, fcntl.F_UNLCK, fcntl.F_WRLCK)
)


class TableStorage:
    """The environment of the `Table` in the directory `path`. `on_commit` is called after each write transaction."""

    def __init__(self, env: Any, path: str, on_commit: Callable[[], None], *, readonly: bool) -> None:
        self._env, self.path, self._on_commit, self._readonly = env, path, on_commit, readonly
        #: Begins a read transaction.
        self.begin = env.begin
        self.generations = Generations(self.open(b"generations"))
        self._turns_fd = -1 if readonly else os.open(f"{path}/turns", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)

    def close(self) -> None:
        self._env.close()
        if self._turns_fd >= 0:
            os.close(self._turns_fd)
            self._turns_fd = -1

    def open(self, name: bytes) -> Any:
        """Open a named database. A writer creates it if it is missing."""
        return self._env.open_db(name, create=not self._readonly)

    @contextmanager
    def transaction(self) -> Iterator[Any]:
        """Yield a write transaction. Raises OSError, changing nothing, if the disk is full."""
        try:
            self._set_waiting(True)
            try:
                transaction = self._env.begin(write=True)
            finally:
                self._set_waiting(False)
            with transaction as txn:
                yield txn
        except lmdb.Error as error:
            raise translate_error(error) from None
        offload_token.invalidate(self.path)
        self._on_commit()

    def batches[T](self, items: Sequence[T], size: int) -> Iterator[Sequence[T]]:
        """Yield `items` in batches of `size`, one per transaction. Waiting writers get their turn before each batch."""
        for start in range(0, len(items), size):
            deadline = time.monotonic() + MAX_WAIT
            time.sleep(PAUSE)
            while self._others_wait() and time.monotonic() < deadline:
                time.sleep(PAUSE)
            yield items[start : start + size]

    def _set_waiting(self, waiting: bool) -> None:
        """Show other writers whether this one is waiting for the write lock."""
        with suppress(OSError):  # out of kernel memory: compete for the lock unannounced
            fcntl.fcntl(self._turns_fd, fcntl.F_OFD_SETLK, _SHARED if waiting else _UNLOCKED)

    def _others_wait(self) -> bool:
        """Return whether another process, or another handle of this one, is waiting for the write lock."""
        lock_type, *_ = _FLOCK.unpack(fcntl.fcntl(self._turns_fd, fcntl.F_OFD_GETLK, _EXCLUSIVE))
        return bool(lock_type != fcntl.F_UNLCK)


def with_prefix(txn: Any, database: Any, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys that start with `prefix`, in order, each with its value."""
    cursor = txn.cursor(database)
    if cursor.set_range(prefix):
        for key, value in cursor:
            if not key.startswith(prefix):
                return
            yield key, value


def put_or_delete(txn: Any, database: Any, key: bytes, value: bytes | None) -> None:
    if value is None:
        txn.delete(key, db=database)
    else:
        txn.put(key, value, db=database)


def translate_error(error: lmdb.Error) -> Exception:
    """Convert an LMDB error to OSError if space or descriptors have run out. Return any other error unchanged."""
    if isinstance(error, lmdb.DiskError | lmdb.MapFullError):
        return OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    if str(error).endswith(os.strerror(errno.EIO)):  # LMDB reports a short write as EIO
        return OSError(errno.EIO, "it was only partly written: is the disk full?")
    for code in (errno.EMFILE, errno.ENFILE):
        if str(error).endswith(os.strerror(code)):
            return OSError(code, os.strerror(code))
    return error
