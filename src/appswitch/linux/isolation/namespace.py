"""Moves a process into private network, mount and hostname namespaces, and mounts files in them.

An ordinary user needs a user namespace around them. See namespaces(7), user_namespaces(7) and mount_namespaces(7).
"""

import ctypes
import errno
import fcntl
import os
import socket
import struct
import sys

from appswitch.linux import features, libc
from appswitch.linux.process import procfs
from appswitch.linux.process.capabilities import NET_BIND_SERVICE, OWN_HEADER, SIOCGSKNS
from appswitch.linux.sockets.sockopt import SO_NETNS_COOKIE
lazy from appswitch.linux.isolation import apparmor

_MS_NOSUID, _MS_NODEV, _MS_BIND, _MS_REC, _MS_SLAVE = 0x2, 0x4, 0x1000, 0x4000, 0x80000
_MNT_DETACH = 0x2
_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE = 47, 2

APPARMOR_RESTRICTION = "kernel.apparmor_restrict_unprivileged_userns"
# Sysctls that can disable user namespaces: the name, the value that disables them, and the value to recommend.
_USERNS_SYSCTLS = (
    ("kernel.unprivileged_userns_clone", "0", "1"),
    ("user.max_user_namespaces", "0", "10000"),
)
_LIMIT_SYSCTLS = ("user.max_user_namespaces", "user.max_net_namespaces", "user.max_mnt_namespaces")


class NamespaceError(OSError):
    """The namespaces could not be created. The message gives the cause and the remedy in one sentence."""

    def __str__(self) -> str:
        return str(self.args[-1])


def enter(*, user: bool) -> None:
    """Move this process, which must be single-threaded, into new network and mount namespaces.

    The network namespace is empty. The process's mounts stay private, but it still sees the host's mounts and unmounts.
    With `user`, both are inside a new user namespace, which maps only the process's own user and group ID and gives it
    every capability until it executes a program. Raises NamespaceError if the system refuses.
    """
    uid, gid = os.geteuid(), os.getegid()
    try:
        if user and features.left_out(features.USER_NAMESPACES):
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))  # like a kernel without CONFIG_USER_NS
        libc.call_named(os.unshare, os.CLONE_NEWNET | os.CLONE_NEWNS | (os.CLONE_NEWUSER if user else 0))
        if user:
            # setgroups(2) must be given up before an ordinary user may map a group: user_namespaces(7).
            _write("/proc/self/setgroups", "deny")
            _write("/proc/self/gid_map", f"{gid} {gid} 1")
            _write("/proc/self/uid_map", f"{uid} {uid} 1")
        _make_mounts_slave()
    except OSError as error:
        names = [name for name, _, _ in _USERNS_SYSCTLS] + [*_LIMIT_SYSCTLS, APPARMOR_RESTRICTION]
        sysctls = {name: sysctl(name) for name in names}
        message = explain(error.errno or 0, user, sysctls, libc.failed_call(error))
        raise NamespaceError(error.errno or 0, message) from None


def keep_bind_capability() -> None:
    """Keep CAP_NET_BIND_SERVICE across execve(2), after `enter(user=True)`. It applies only in the new namespaces."""
    header = ctypes.create_string_buffer(OWN_HEADER)
    sets = ctypes.create_string_buffer(24)  # effective, permitted, inheritable: the low words, then the high ones
    libc.call("capget", header, sets)
    struct.pack_into("=I", sets, 8, 1 << NET_BIND_SERVICE)
    libc.call("capset", header, sets)
    libc.call("prctl", _PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE, NET_BIND_SERVICE, 0, 0)


def of_socket(sock: int) -> int:
    """Return the inode of a socket's network namespace. Raises OSError if we may not inspect it."""
    with libc.closing_fd(fcntl.ioctl(sock, SIOCGSKNS)) as namespace_fd:
        return os.fstat(namespace_fd).st_ino


def cookie(sock: int) -> int:
    """Return the cookie of a socket's network namespace. Unlike the inode, it is never reused."""
    with socket.socket(fileno=os.dup(sock)) as copy:
        return int.from_bytes(copy.getsockopt(socket.SOL_SOCKET, SO_NETNS_COOKIE, 8), sys.byteorder)


def set_hostname(hostname: str) -> None:
    """Give this process a hostname of its own (uts_namespaces(7)). Call this after `enter`."""
    libc.call_named(os.unshare, os.CLONE_NEWUTS)
    encoded = os.fsencode(hostname)
    libc.call("sethostname", encoded, len(encoded))


def _make_mounts_slave() -> None:
    """Let mounts propagate from the host to this namespace, but not back."""
    # Not MS_PRIVATE: that would keep alive whatever the host unmounts later.
    slave: tuple[libc.Argument, ...] = (b"none", b"/", None, _MS_REC | _MS_SLAVE, None)
    try:
        libc.call("mount", *slave)
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
        # We are in a chroot whose root is not a mount point. setns(2) takes us to the namespace's root; then we return.
        root, cwd = (os.open(path, os.O_PATH | os.O_CLOEXEC) for path in ("/", "."))
        mount_ns = os.open("/proc/self/ns/mnt", os.O_RDONLY | os.O_CLOEXEC)
        libc.call_named(os.setns, mount_ns, os.CLONE_NEWNS)
        libc.call("mount", *slave)
        os.fchdir(root)
        os.chroot(".")
        os.fchdir(cwd)
        for fd in (root, cwd, mount_ns):
            os.close(fd)


def mount_tmpfs(directory: str) -> None:
    """Mount an empty tmpfs over `directory` in this mount namespace.

    It is never unmounted, which would cost a millisecond. It has no size, so that df(1) does not list it.
    """
    libc.call("mount", b"none", os.fsencode(directory), b"tmpfs", _MS_NOSUID | _MS_NODEV, b"mode=755,size=0")


def mount_tree(target: str, source: str) -> None:
    """Bind-mount the directory `source`, with all mounts below it, over `target`."""
    libc.call("mount", os.fsencode(source), os.fsencode(target), None, _MS_BIND | _MS_REC, None)


def mount_sysfs(directory: str) -> None:
    """Mount a sysfs over `directory`. It lists the devices of the current network namespace."""
    libc.call("mount", b"sysfs", os.fsencode(directory), b"sysfs", _MS_NOSUID | _MS_NODEV, None)


def unmount(directory: str) -> None:
    """Remove the mount at `directory`, with all mounts below it, even if they are in use."""
    libc.call("umount2", os.fsencode(directory), _MNT_DETACH)


def explain(error_number: int, user: bool, sysctls: dict[str, str], call: str = "unshare") -> str:
    """Return the error message for a namespace that failed with this errno in `call`, given the relevant sysctls."""
    is_refused = error_number in (errno.EPERM, errno.EACCES, errno.ENOSYS)
    refused = f"{call}(2)" if call else "it"
    if not user:
        if is_refused:
            return (
                f"cannot create a network namespace, because this system refuses {refused}: give root CAP_SYS_ADMIN, "
                "and allow the call in the container, unit or security profile around appswitch"
            )
        return f"cannot create a network namespace: {os.strerror(error_number)}{_limit_advice(error_number, sysctls)}"
    if error_number in (errno.EPERM, errno.EACCES, errno.ENOSPC, errno.EUSERS):
        for name, off, on in _USERNS_SYSCTLS:
            if sysctls.get(name) == off:
                return (
                    f"cannot create a user namespace: {name} is {off} on this system; as root, run `sysctl -w "
                    f"{name}={on}`, or run appswitch as root"
                )
    if error_number == errno.EINVAL:
        return "cannot create a user namespace: this kernel has none (CONFIG_USER_NS); run appswitch as root"
    if error_number in (errno.EPERM, errno.EACCES) and sysctls.get(APPARMOR_RESTRICTION) == "1":
        return (
            f"cannot create a user namespace, because {APPARMOR_RESTRICTION} is 1 on this system: "
            f"{apparmor.remedy()}, or run appswitch as root"
        )
    if is_refused:
        return (
            f"cannot create a user namespace, because this system refuses {refused}: allow that in the container, "
            "systemd unit or security profile around appswitch (in Docker, `--security-opt seccomp=unconfined`), and "
            "leave any chroot"
        )
    return f"cannot create a user namespace: {os.strerror(error_number)}{_limit_advice(error_number, sysctls)}"


def _limit_advice(error_number: int, sysctls: dict[str, str]) -> str:
    """Return advice to append to the message if the errno means that a limit on namespaces was reached."""
    if error_number not in (errno.ENOSPC, errno.EUSERS):
        return ""
    values = ", ".join(f"{name} = {sysctls[name]}" for name in _LIMIT_SYSCTLS if sysctls.get(name))
    return f"; a limit on namespaces is reached ({values}): raise it as root, or stop some programs"


def sysctl(name: str) -> str:
    """Return a sysctl's value, or "" if this kernel does not have it."""
    return procfs.read_text("/proc/sys/" + name.replace(".", "/")).strip()


def _write(path: str, text: str) -> None:
    with libc.closing_fd(os.open(path, os.O_WRONLY | os.O_CLOEXEC)) as fd:
        os.write(fd, text.encode())
