"""Shows a program of `--generator kernel` its private network namespace in /proc/net and /sys/class/net.

The program stays in the host's namespace, so these would list the host's interfaces, which its ioctls and netlink
sockets do not know. A file of /proc/PID/net keeps its namespace when it is bind-mounted, but the directory does not, so
each file gets a mount. The program's TCP sockets are not in that namespace: the switch writes tcp and tcp6 itself.
"""

import os
from contextlib import suppress

from appswitch.launch import sysfs
from appswitch.linux import libc
from appswitch.linux.isolation import mounts, namespace, untrusted
from appswitch.linux.sockets import tcp_table

#: The only directory of procfs that is always empty. Unlike the run directory, it is reachable wherever /proc is.
_MOUNT_POINT = "/proc/fs/nfsd"
_FILES, _LINKS = f"{_MOUNT_POINT}/net", f"{_MOUNT_POINT}/links"
_FAST_OPEN = "/proc/sys/net/ipv4/tcp_fastopen"
#: This makes ss(8) read tcp and tcp6. Its netlink socket belongs to the private namespace.
ENVIRONMENT = {b"PROC_NET_TCP": b"/proc/net/tcp"}


def install(private_dir: str) -> None:
    """Mount the files of the current network namespace, so that they stay when this process leaves it.

    `private_dir` is an empty file system of this mount namespace. Raises OSError.
    """
    if os.path.isdir(_MOUNT_POINT):  # a unit with ProcSubset=pid has neither this nor /proc/net
        _keep_uncovered("/proc", private_dir)
        _install_proc()
    if os.path.isdir("/sys/class"):
        _keep_uncovered("/sys", private_dir)
        with suppress(OSError):  # runtimes search the mount table for their control group, and should find it once
            namespace.unmount(f"{private_dir}/sys/fs/cgroup")
    sysfs.cover_interfaces(f"{private_dir}/own-sys")
    namespace.unmount(f"{private_dir}/own-sys")


def hide_fast_open() -> None:
    """Show the host's TCP Fast Open as off, because the filter refuses it. Call this in the host's network namespace.

    `install` must have run before. Raises OSError.
    """
    if os.path.isdir(_FILES) and os.path.exists(_FAST_OPEN):
        with open(path := f"{_MOUNT_POINT}/tcp_fastopen", "xb") as file:
            file.write(b"0\n")
        os.chmod(path, 0o444)
        mounts.mount_over(_FAST_OPEN, path)


def open_tcp_tables(pid: int) -> list[int]:
    """Open the tcp and tcp6 that `install` has created for this process, which is still root's, for writing.

    Any other file is left alone, because the process ID may have been reused.
    """
    fds = []
    with (
        suppress(OSError),
        libc.closing_fd(untrusted.open_root_process(pid)) as process,
        libc.closing_fd(os.open("root", os.O_PATH, dir_fd=process)) as root,
        libc.closing_fd(mounts.open_exactly(_FILES.lstrip("/"), root)) as folder,
    ):
        for family, name in tcp_table.NAMES.items():
            with libc.closing_fd(mounts.open_in(folder, name, os.O_RDWR)) as fd:
                if os.pread(fd, 1024, 0) != tcp_table.header(family):
                    break
                fds.append(os.dup(fd))
    return fds


def _keep_uncovered(directory: str, private_dir: str) -> None:
    """Copy a mount. A sandbox's user namespace may mount a new procfs or sysfs only if an uncovered one exists."""
    os.mkdir(private_dir + directory)
    namespace.mount_tree(private_dir + directory, directory)


def _install_proc() -> None:
    namespace.mount_tmpfs(_MOUNT_POINT)
    for directory in (_FILES, _LINKS):
        os.mkdir(directory)
        os.chmod(directory, 0o755)  # whatever the umask is
    families = {name: family for family, name in tcp_table.NAMES.items()}
    for name in os.listdir("/proc/self/net"):
        path, source = f"{_FILES}/{name}", f"/proc/self/net/{name}"
        os.symlink(f"/proc/net/{name}", f"{_LINKS}/{name}")
        if os.path.isdir(source):
            os.mkdir(path)
        else:
            with open(path, "xb") as file:
                file.write(tcp_table.header(families[name]) if name in families else b"")
            os.chmod(path, 0o444)
        if name not in families:
            mounts.mount_over(path, source)
    os.symlink(os.path.relpath(_FILES, "/proc"), link := f"{_MOUNT_POINT}/link")
    mounts.mount_over("/proc/net", link, follow=False)
    mounts.mount_over("/proc/self/net", _LINKS)  # each later process has a directory of its own, which stays
