"""Runs a function in a thread of its own, so that what it changes about that thread ends with it."""

import errno
import threading
from collections.abc import Callable


def call_in_thread[T](function: Callable[[], T]) -> T:
    """Call `function` in a new thread, and wait for it. Raises OSError, or what `function` raises."""
    errors: list[Exception] = []
    results: list[T] = []

    def run() -> None:
        try:
            results.append(function())
        except Exception as error:
            errors.append(error)

    thread = threading.Thread(target=run)
    try:
        thread.start()
    except RuntimeError:
        raise OSError(errno.ENOBUFS, "cannot start a thread") from None
    thread.join()
    if errors:
        raise errors[0]
    return results[0]
