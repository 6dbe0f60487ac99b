"""Makes a new sandbox wait while the previous one's processes are being ended, if both have the same lasting home.

Otherwise an agent that starts twice in a row would find the pid file of a daemon that is about to exit.
"""

import os
import time

from appswitch.linux import libc

_LOCK_SH, _LOCK_EX, _LOCK_NB = 1, 2, 4
#: The longest wait in seconds. A program can lock its home too.
_TIMEOUT = 3.0
_POLL_INTERVAL = 0.02


def hold(home: str) -> None:
    """Keep new sandboxes waiting until this process exits."""
    try:
        libc.call("flock", os.open(home, os.O_RDONLY | os.O_DIRECTORY), _LOCK_SH | _LOCK_NB)
    except OSError:
        pass  # the clean-up must not depend on it


def wait(home: str) -> None:
    """Return when no monitor holds the lock, or after a timeout."""
    deadline = time.monotonic() + _TIMEOUT
    while _is_held(home) and time.monotonic() < deadline:
        time.sleep(_POLL_INTERVAL)


def _is_held(home: str) -> bool:
    try:
        with libc.closing_fd(os.open(home, os.O_RDONLY | os.O_DIRECTORY)) as folder:
            libc.call("flock", folder, _LOCK_EX | _LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False
