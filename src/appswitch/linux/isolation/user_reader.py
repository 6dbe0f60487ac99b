"""Lets a command of root read a file whose path another user has supplied."""

import errno
import os
import stat

from appswitch.linux.isolation import mounts, untrusted
from appswitch.linux.process import child, credentials


def read_as(uid: int, path: str, max_size: int, timeout: float) -> bytes:
    """Return up to `max_size` bytes of a regular file that a user has named, with that user's rights. Needs root.

    A child process reads it, because the user's file system may never answer. Raises OSError, also after `timeout`.
    """
    account = untrusted.account_of(uid)

    def read() -> child.ChildResult:
        os.chdir("/")
        os.setgroups(account.groups)
        os.setresgid(account.gid, account.gid, account.gid)
        os.setresuid(uid, uid, uid)
        credentials.forbid_tracing()
        # /proc/self would lead to root's environment and files. The file is left open, because close() may hang.
        fd = mounts.open_without_magic_links(mounts.AT_FDCWD, path, os.O_RDONLY | os.O_NONBLOCK)
        if not stat.S_ISREG(os.fstat(fd).st_mode):
            raise ValueError("not a regular file")
        with open(fd, "rb", closefd=False) as file:
            return child.ChildResult(file.read(max_size))

    try:
        return child.run("the reader", read, timeout, keep=()).data
    except child.ChildFailed:
        raise PermissionError(errno.EACCES, f"user {uid} cannot read it", path) from None
    except TimeoutError:
        raise TimeoutError(errno.ETIMEDOUT, os.strerror(errno.ETIMEDOUT), path) from None
