"""Namespaces of a process's own: network, mounts and, if wanted, hostname; for an ordinary user, within one of users.

namespaces(7), user_namespaces(7), mount_namespaces(7).
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import socket
import struct
import sys

from appswitch.linux import features, libc
from appswitch.linux.capabilities import NET_BIND_SERVICE, SIOCGSKNS

_CLONE_NEWNS, _CLONE_NEWUTS, _CLONE_NEWUSER, _CLONE_NEWNET = 0x00020000, 0x04000000, 0x10000000, 0x40000000
_MS_NOSUID, _MS_NODEV, _MS_REC, _MS_SLAVE = 0x2, 0x4, 0x4000, 0x80000
# The new calls for mounts, with one number each on all machines; glibc has had names for them since 2.36 only.
_OPEN_TREE, _MOVE_MOUNT, _MOUNT_SETATTR = 428, 429, 442
_OPEN_TREE_CLONE, _MOVE_MOUNT_F_EMPTY_PATH, _MOUNT_ATTR_RDONLY = 0x1, 0x4, 0x1
_AT_FDCWD, _AT_EMPTY_PATH = -100, 0x1000
_CAPABILITY_VERSION_3, _PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE = 0x20080522, 47, 2

APPARMOR_RESTRICTION = "kernel.apparmor_restrict_unprivileged_userns"
# What each switches off, with the value that does, and what to do about it.
_USER_SWITCHES = (
    ("kernel.unprivileged_userns_clone", "0", "1"),
    ("user.max_user_namespaces", "0", "10000"),
)
_LIMITS = ("user.max_user_namespaces", "user.max_net_namespaces", "user.max_mnt_namespaces")


class NamespaceError(OSError):
    """No namespaces could be made; `str` of it is one sentence that says why and what to do."""

    def __str__(self) -> str:
        return str(self.args[-1])


def enter(*, user: bool) -> None:
    """Move this process, which must have one thread only, into a network and a mount namespace of its own.

    There is no network in it. What it mounts nobody else sees, though it sees what the host mounts and
    unmounts. With `user`, a user namespace is made around them: there the process keeps its user and group
    id, no others exist, and it has every capability until it executes a program.
    NamespaceError when the system refuses.
    """
    uid, gid = os.geteuid(), os.getegid()
    try:
        if user and features.left_out(features.USER_NAMESPACES):
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))  # as a kernel without CONFIG_USER_NS says
        libc.call("unshare", _CLONE_NEWNET | _CLONE_NEWNS | (_CLONE_NEWUSER if user else 0))
        if user:
            # setgroups(2) must be given up before an ordinary user may map a group: user_namespaces(7).
            _write("/proc/self/setgroups", "deny")
            _write("/proc/self/gid_map", f"{gid} {gid} 1")
            _write("/proc/self/uid_map", f"{uid} {uid} 1")
        _follow_the_host()
    except OSError as error:
        names = [name for name, _, _ in _USER_SWITCHES] + [*_LIMITS, APPARMOR_RESTRICTION]
        number = error.errno or 0
        raise NamespaceError(number, explain(number, user, {name: sysctl(name) for name in names})) from None


def keep_bind_capability() -> None:
    """After `enter(user=True)`: keep CAP_NET_BIND_SERVICE across execve(2). It counts only in the new namespaces."""
    header = ctypes.create_string_buffer(struct.pack("=Ii", _CAPABILITY_VERSION_3, 0))
    sets = ctypes.create_string_buffer(24)  # effective, permitted, inheritable: the low words, then the high ones
    libc.call("capget", header, sets)
    struct.pack_into("=I", sets, 8, 1 << NET_BIND_SERVICE)
    libc.call("capset", header, sets)
    libc.call("prctl", _PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE, NET_BIND_SERVICE, 0, 0)


def of_socket(sock: int) -> int:
    """The inode of a socket's network namespace. OSError when it may not be looked at."""
    place = fcntl.ioctl(sock, SIOCGSKNS)
    try:
        return os.fstat(place).st_ino
    finally:
        os.close(place)


def name(hostname: str) -> None:
    """Give this process a hostname of its own (uts_namespaces(7)), after `enter`."""
    libc.call("unshare", _CLONE_NEWUTS)
    socket.sethostname(hostname)


def _follow_the_host() -> None:
    """See what the host mounts, and show it nothing."""
    # Not MS_PRIVATE: that would keep alive whatever the host unmounts later.
    slave: tuple[libc.Argument, ...] = (b"none", b"/", None, _MS_REC | _MS_SLAVE, None)
    try:
        libc.call("mount", *slave)
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
        # A chroot whose root is no mount point: setns(2) leads to that of the namespace, from where we come back.
        root, here = (os.open(path, os.O_PATH | os.O_CLOEXEC) for path in ("/", "."))
        own = os.open("/proc/self/ns/mnt", os.O_RDONLY | os.O_CLOEXEC)
        libc.call("setns", own, _CLONE_NEWNS)
        libc.call("mount", *slave)
        os.fchdir(root)
        os.chroot(".")
        os.fchdir(here)
        for fd in (root, here, own):
            os.close(fd)


def cover(target: str, source: str) -> None:
    """Lay the file `source`, read-only, over `target` in this mount namespace.

    Over a symbolic link, not over what it leads to: the mount goes when the host replaces what is beneath it.
    """
    attributes = _MOUNT_ATTR_RDONLY.to_bytes(8, sys.byteorder) + bytes(24)  # struct mount_attr
    tree = libc.syscall(_OPEN_TREE, _AT_FDCWD, os.fsencode(source), _OPEN_TREE_CLONE | os.O_CLOEXEC)
    try:
        libc.syscall(_MOUNT_SETATTR, tree, b"", _AT_EMPTY_PATH, attributes, len(attributes))
        libc.syscall(_MOVE_MOUNT, tree, b"", _AT_FDCWD, os.fsencode(target), _MOVE_MOUNT_F_EMPTY_PATH)
    finally:
        os.close(tree)


def hold_files(directory: str) -> None:
    """Let `directory` hold files of this mount namespace alone, in memory; it is empty then.

    It stays: to take a mount away costs a millisecond. Without a size, df(1) does not show it.
    """
    libc.call("mount", b"none", os.fsencode(directory), b"tmpfs", _MS_NOSUID | _MS_NODEV, b"mode=755,size=0")


def explain(number: int, user: bool, sysctls: dict[str, str]) -> str:
    """One sentence for the errno of a refused namespace, from the sysctls that can be the reason for it."""
    if not user:
        if number == errno.EPERM:
            return (
                "cannot create a network namespace: root lacks CAP_SYS_ADMIN here (a container?); give the "
                "container that capability or run as an ordinary user"
            )
        return f"cannot create a network namespace: {os.strerror(number)}{_limit(number, sysctls)}"
    if number in (errno.EPERM, errno.EACCES, errno.ENOSPC, errno.EUSERS):
        for name, off, on in _USER_SWITCHES:
            if sysctls.get(name) == off:
                return (
                    f"cannot create a user namespace: {name} is {off} on this system; as root, run `sysctl -w "
                    f"{name}={on}`, or run appswitch as root"
                )
    if number == errno.EINVAL:
        return "cannot create a user namespace: this kernel has none (CONFIG_USER_NS); run appswitch as root"
    if number in (errno.EPERM, errno.EACCES) and sysctls.get(APPARMOR_RESTRICTION) == "1":
        from appswitch.linux import apparmor  # here, because a successful start should not wait for it

        return (
            f"cannot create a user namespace, because {APPARMOR_RESTRICTION} is 1 on this system: run "
            f"`{apparmor.install_command()}` to allow it for the `appswitch` command alone, or run appswitch as root"
        )
    if number in (errno.EPERM, errno.EACCES):
        return (
            "cannot create a user namespace: this system refuses it (a chroot, a container's seccomp profile or a "
            "security module); allow unshare(CLONE_NEWUSER) there, or run appswitch as root"
        )
    return f"cannot create a user namespace: {os.strerror(number)}{_limit(number, sysctls)}"


def _limit(number: int, sysctls: dict[str, str]) -> str:
    if number not in (errno.ENOSPC, errno.EUSERS):
        return ""
    values = ", ".join(f"{name} = {sysctls[name]}" for name in _LIMITS if sysctls.get(name))
    return f"; a limit on namespaces is reached ({values}): raise it as root, or stop some programs"


def sysctl(name: str) -> str:
    """Its value, empty when this kernel does not have it."""
    try:
        with open("/proc/sys/" + name.replace(".", "/")) as file:
            return file.read().strip()
    except OSError:
        return ""


def _write(path: str, text: str) -> None:
    fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    try:
        os.write(fd, text.encode())
    finally:
        os.close(fd)
