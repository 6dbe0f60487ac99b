"""Gives an ordinary user's program its own copies of root's files whose owner ssh and PostgreSQL check.

Both accept a file only if root or the user owns it. In a user namespace, root's files appear as owned by nobody. So
those that pass the check outside are copied before the namespace is entered, and the copies are mounted over them.
native/launcher/root_files.c does the same in C.
"""

import ctypes
import os
import stat
from contextlib import suppress

from appswitch.launch import ssh_config
from appswitch.linux import libc
from appswitch.linux.isolation import mounts

#: ssh checks ~/.ssh/config and every included file, but not these. openSUSE has the second.
_SSH_SYSTEM_FILES = ("/etc/ssh/ssh_config", "/usr/etc/ssh/ssh_config")
#: The key of every PostgreSQL cluster that Debian's tools create.
_POSTGRESQL_KEY = "/etc/ssl/private/ssl-cert-snakeoil.key"
#: The permission bits for which each program refuses a file of root's.
_SSH_REFUSES, _POSTGRESQL_REFUSES = 0o022, 0o037
_MAX_SIZE = 4 << 20


def read() -> dict[str, bytes]:
    """Return the contents, by path, of the files that are accepted only because root owns them."""
    copies: dict[str, bytes] = {}
    seen: set[str] = set()

    def check(path: str, refused_bits: int) -> bytes:
        if path in seen or (found := _read_regular(path)) is None:
            return b""
        seen.add(path)
        status, text = found
        if status.st_uid == 0 and not status.st_mode & refused_bits:
            copies[path] = text
        return text

    def check_included(text: bytes, directory: str) -> None:
        for pattern in ssh_config.included(text):
            for path in _glob(os.path.join(directory, pattern)):
                check_included(check(path, _SSH_REFUSES), directory)

    check(_POSTGRESQL_KEY, _POSTGRESQL_REFUSES)
    with suppress(RecursionError):  # ssh refuses far fewer levels
        if (home := os.environ.get("HOME", "")).startswith("/"):
            check_included(check(f"{home}/.ssh/config", _SSH_REFUSES), f"{home}/.ssh")
        for _, text in filter(None, map(_read_regular, _SSH_SYSTEM_FILES)):
            check_included(text, "/etc/ssh")
    return copies


def install(copies: dict[str, bytes], private_dir: str) -> None:
    """Mount the copies in this mount namespace, after `host_files.install`. One that cannot be mounted is left out."""
    for index, (path, text) in enumerate(copies.items()):
        copy = f"{private_dir}/copy{index}"
        with suppress(OSError):
            with open(os.open(copy, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600), "wb") as file:
                file.write(text)
                os.fchmod(file.fileno(), 0o600)  # whatever the umask is
            mounts.mount_over(path, copy)


def _read_regular(path: str) -> tuple[os.stat_result, bytes] | None:
    """Return the status and contents of a regular file, both from one descriptor, or None."""
    with suppress(OSError):
        if stat.S_ISREG(os.stat(path).st_mode):  # opening a pipe or a device has effects
            with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC), "rb") as file:
                status = os.fstat(file.fileno())
                if stat.S_ISREG(status.st_mode) and status.st_size <= _MAX_SIZE:
                    return status, file.read(status.st_size)
    return None


class _GlobResult(ctypes.Structure):
    _fields_ = (("count", ctypes.c_size_t), ("paths", ctypes.POINTER(ctypes.c_char_p)), ("rest", ctypes.c_size_t * 8))


def _glob(pattern: str) -> list[str]:
    """Return the matches of glob(3), which ssh uses. Importing Python's `glob` would delay every start."""
    result = _GlobResult()
    if libc.libc.glob(os.fsencode(pattern), 0, None, ctypes.byref(result)):
        return []
    paths = [os.fsdecode(path) for path in result.paths[: result.count]]
    libc.libc.globfree(ctypes.byref(result))
    return paths
