"""Keeps root's privileges away from the namespaces, paths, descriptors and processes that a user controls.

A privileged process uses this module for whatever a user or a container has supplied. It either checks who controls
the object, or acts with that user's rights, so that the kernel decides.
"""

import errno
import fcntl
import os
import stat
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack

from appswitch.linux import libc
from appswitch.linux.isolation import mounts
from appswitch.linux.process import capabilities, credentials, procfs, user
from appswitch.linux.process.credentials import Credentials

#: The limit for files such as /etc/hosts. It is large, because that file may hold a block list. With a larger file, a
#: running program loses its entries, and a container does not start.
MAX_FILE_SIZE = 128 << 20
_NO_GROUP = 65534
_MAX_LINKS = 40  # as in path_resolution(7)


def call_as[T](uid: int, function: Callable[[], T]) -> T:
    """Call `function` as this user, without any group. Raises OSError, or what `function` raises."""
    return function() if uid == os.geteuid() else credentials.call_as(without_groups(uid), function)


def without_groups(uid: int) -> Credentials:
    return Credentials(uid, _NO_GROUP, [])


def become(account: Credentials) -> None:
    """Make this forked process a user's for good, unless it already is. Raises OSError."""
    if account.uid == os.geteuid():
        return
    if sorted(account.groups) != sorted(os.getgroups()):  # a user namespace may forbid even a no-op
        os.setgroups(account.groups)
    os.setresgid(account.gid, account.gid, account.gid)
    os.setresuid(account.uid, account.uid, 0)  # the saved ID keeps the user's debuggers out until the next step
    credentials.forbid_tracing()  # its memory has the switch's secrets
    os.setresuid(account.uid, account.uid, account.uid)


def controls_network(uid: int, sock: int) -> bool:
    """Return whether a user may configure a socket's network namespace without our help. Raises OSError."""
    with libc.closing_fd(fcntl.ioctl(sock, capabilities.SIOCGSKNS)) as network:
        return uid in capabilities.creators(fcntl.ioctl(network, capabilities.NS_GET_USERNS))


def enter_mounts(namespace: int, account: Credentials | None) -> None:
    """Move this forked process into a mount namespace and the user namespace that owns it. Raises OSError.

    It takes the user and groups of `account`, if one is given. From then on, somebody else decides what each path
    means, so the process can no longer import a module, and must not log.
    """
    sys.meta_path.clear()
    with libc.closing_fd(fcntl.ioctl(namespace, capabilities.NS_GET_USERNS)) as owner:
        is_ours = os.path.samestat(os.fstat(owner), os.stat("/proc/self/ns/user"))
        if account is not None:
            if is_ours:  # only entering another user namespace removes our capabilities
                raise PermissionError(errno.EPERM, "the mount namespace is not the user's own")
            credentials.change_keeping_capabilities(account)
        credentials.forbid_tracing()  # its memory has the switch's secrets
        if not is_ours:
            os.setns(owner)
            credentials.forbid_tracing()  # the kernel may have reset that
    os.setns(namespace)


def open_root_process(pid: int | None) -> int:
    """Return a descriptor of /proc/PID, through which the process's root and working directory can be trusted.

    Raises OSError unless the process is root's, in our user and PID namespaces: anybody may have reused the pid.
    """
    with libc.closing_fd(os.open(f"/proc/{pid}", os.O_PATH | os.O_CLOEXEC)) as process:
        is_root = set(procfs.status(pid or 0).get("Uid", "").split()) == {"0"}
        # These fail if the process has exited, so the status was its own.
        namespaces = {kind: os.stat(f"ns/{kind}", dir_fd=process) for kind in ("user", "pid")}
        is_on_host = all(os.path.samestat(its, os.stat(f"/proc/self/ns/{kind}")) for kind, its in namespaces.items())
        if not (is_root and is_on_host):
            raise PermissionError(errno.EPERM, f"process {pid} is not one of the host's root")
        return os.dup(process)


def open_file(path: str | os.PathLike[str], flags: int) -> int:
    """Open a file, as `os.open` does. Root follows an ordinary user's link only with that user's rights."""
    if os.geteuid() != 0:
        return os.open(path, flags, 0o666)
    remaining = _components(os.fspath(path))
    with ExitStack() as stack:

        def step(name: str, parent: int, follow: bool = False) -> int:
            found = os.open(name, os.O_PATH | (0 if follow else os.O_NOFOLLOW), dir_fd=parent)
            return stack.enter_context(libc.closing_fd(found))

        current = mounts.AT_FDCWD
        links = 0
        while remaining:
            name = remaining.pop(0)
            try:
                child = step(name, current)
            except FileNotFoundError:
                if remaining or not flags & os.O_CREAT:
                    raise
                return os.open(name, flags | os.O_NOFOLLOW, 0o666, dir_fd=current)
            status = os.fstat(child)
            if not stat.S_ISLNK(status.st_mode):
                current = child
            elif _is_users_link(status):
                rest = os.path.join(os.readlink("", dir_fd=child), *remaining)
                return _open_as(status.st_uid, rest, flags, current)
            elif status.st_dev == os.lstat("/proc/self").st_dev:  # a link such as that to a pipe has no path
                current = step(name, current, follow=True)
            elif (links := links + 1) > _MAX_LINKS:
                raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), path)
            else:
                remaining[:0] = _components(os.readlink("", dir_fd=child))
        return os.open(f"/proc/self/fd/{current}", flags)


def read_file(path: str | os.PathLike[str]) -> bytes:
    """Return the contents of a regular file, or nothing for anything else, such as a pipe or a missing file.

    Raises OSError if `open_file` refuses it, or if it is larger than MAX_FILE_SIZE.
    """
    if not os.path.isfile(path):
        return b""
    try:
        with open(open_file(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY), "rb") as file:
            size = os.fstat(file.fileno()).st_size
            if size > MAX_FILE_SIZE:
                raise OSError(errno.EFBIG, f"the file has more than {MAX_FILE_SIZE >> 20} MiB")
            return file.read(size)
    except OSError as error:
        raise OSError(error.errno, error.strerror, os.fspath(path)) from None


def _is_users_link(link: os.stat_result) -> bool:
    """Return whether a link belongs to an ordinary user of this user namespace.

    In a rootless container, the links of the kernel and of the host appear as nobody's.
    """
    if link.st_uid == 0 or os.path.samestat(link, os.lstat("/proc/self")):
        return False
    ranges = [map(int, line.split()) for line in procfs.read_text("/proc/self/uid_map").splitlines()]
    return not ranges or any(first <= link.st_uid < first + count for first, _, count in ranges)


def _components(path: str) -> list[str]:
    """Split a path into names. An absolute one starts with "/"."""
    first, *others = path.split("/")
    return ["/" if path.startswith("/") else first, *(name or "." for name in others)]


def _open_as(uid: int, path: str, flags: int, folder: int) -> int:
    """Open the target of a user's link with that user's rights. Raises OSError."""

    def open_in_thread() -> tuple[int, int]:
        # Whatever its user, a thread may use the descriptors and the working directory of its own process.
        return mounts.open_without_magic_links(folder, path, flags), threading.get_native_id()

    try:
        file, thread = credentials.call_as(account_of(uid), open_in_thread)
    except PermissionError as error:
        raise PermissionError(error.errno, f"the path has a link of user {uid}, who may not open its target") from None
    while os.path.exists(f"/proc/self/task/{thread}"):  # until it has exited, `run` could create no user namespace
        os.sched_yield()
    return file


def account_of(uid: int) -> Credentials:
    """Return a user's IDs and groups. One without a passwd entry has no group."""
    try:
        found = user.find(str(uid))
    except LookupError:
        return without_groups(uid)
    return Credentials(uid, found.gid, found.groups)
