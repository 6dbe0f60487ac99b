"""Lets a command of root read a file whose path another user has supplied.

Root follows an ordinary user's symbolic link only with that user's rights, if it leads to an `@FILE` of `run` or
`allow`, a proxy's password file, a profile, a policy, a settings file, an exported authority, a log, or a container's
/etc/hosts or /etc/resolv.conf. Root's `allow` reads the profile of a member's program as that member.
"""

from __future__ import annotations

import errno
import os
import select
import signal
import stat
import time

from appswitch.linux import libc
from appswitch.linux.isolation import mounts, untrusted
from appswitch.linux.process import credentials, forked

#: Follows the contents of a file that was read completely.
_END_MARK = b"\0"


def read_as(uid: int, path: str, max_size: int, timeout: float) -> bytes:
    """Return up to `max_size` bytes of a regular file that a user has named, with that user's rights. Needs root.

    A child process reads it, because the user's file system may never answer. Raises OSError, also after `timeout`.
    """
    account = untrusted.account_of(uid)
    readable, writable = os.pipe()

    def copy() -> None:
        os.dup2(writable, 0)
        os.closerange(1, os.sysconf("SC_OPEN_MAX"))
        os.chdir("/")
        os.setgroups(account.groups)
        os.setresgid(account.gid, account.gid, account.gid)
        os.setresuid(uid, uid, uid)
        credentials.forbid_tracing()
        # /proc/self would lead to root's environment and files.
        with open(mounts.open_without_magic_links(mounts.AT_FDCWD, path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
            if stat.S_ISREG(os.fstat(file.fileno()).st_mode):
                with open(0, "wb") as pipe:
                    pipe.write(file.read(max_size) + _END_MARK)

    with libc.closing_fd(readable):
        with libc.closing_fd(writable):
            if not (child := os.fork()):
                forked.run_and_exit("the reader", copy, report=lambda _: None)
        data, deadline = b"", time.monotonic() + timeout
        while select.select([readable], [], [], max(0, deadline - time.monotonic()))[0]:
            if not (chunk := os.read(readable, max_size)):
                if not data.endswith(_END_MARK):
                    raise PermissionError(errno.EACCES, f"user {uid} cannot read it", path)
                return data.removesuffix(_END_MARK)
            data += chunk
    os.kill(child, signal.SIGKILL)  # it is not awaited, because even this may not end its wait
    raise TimeoutError(errno.ETIMEDOUT, os.strerror(errno.ETIMEDOUT), path)
