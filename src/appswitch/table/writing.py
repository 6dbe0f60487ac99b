"""Write transactions on the service table, and the splitting of large changes into batches."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, TypeVar

import lmdb

from appswitch.table.turns import Turns

T = TypeVar("T")


def translate_error(error: lmdb.Error) -> Exception:
    """Convert an LMDB error to OSError if a full disk or table caused it. Return any other error unchanged."""
    if isinstance(error, lmdb.DiskError | lmdb.MapFullError):
        return OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    if str(error).endswith(os.strerror(errno.EIO)):  # LMDB reports a short write as EIO
        return OSError(errno.EIO, "it was only partly written: is the disk full?")
    return error


class TableWriter:
    """Writes to the LMDB environment of the `Table` in `path`. `on_commit` is called after each transaction."""

    def __init__(self, env: Any, path: str, on_commit: Callable[[], None], *, readonly: bool) -> None:
        self._env, self._on_commit, self._turns = env, on_commit, Turns(None if readonly else path)

    def close(self) -> None:
        self._turns.close()

    @contextmanager
    def transaction(self) -> Iterator[Any]:
        """Yield a write transaction. Raises OSError, changing nothing, if the disk is full."""
        try:
            self._turns.announce()
            try:
                transaction = self._env.begin(write=True)
            finally:
                self._turns.withdraw()
            with transaction as txn:
                yield txn
        except lmdb.Error as error:
            raise translate_error(error) from None
        self._on_commit()

    def batches(self, items: Sequence[T], size: int) -> Iterator[Sequence[T]]:
        """Yield `items` in batches of `size`, one per transaction. Waiting writers get their turn before each batch."""
        for start in range(0, len(items), size):
            self._turns.give_way()
            yield items[start : start + size]
