"""Marks the sockets of browsers that the focus has routed, so that they can be found when it changes.

The mark is the sticky bit of the socket's inode. It has no effect on a socket, and lasts exactly as long as the socket
does, whichever processes hold it and whatever happens to the switch.
"""

import os
import stat
from contextlib import suppress


def put(fd: int) -> None:
    with suppress(OSError):  # the connection works without it
        os.fchmod(fd, stat.S_ISVTX | 0o777)


def has(fd: int) -> bool:
    return bool(os.fstat(fd).st_mode & stat.S_ISVTX)
