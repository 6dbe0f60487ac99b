"""Makes mounts by descriptor, with the kernel's new mount API, so that no symbolic link can redirect one.

It imports as little as possible, because every start of a sandbox waits for it.
"""

import ctypes
import os
import struct

from appswitch.linux import libc
from appswitch.linux.arch import NR

#: The attributes of a mount (MOUNT_ATTR_*).
READ_ONLY = 0x1
NO_SETUID = 0x2
NO_DEVICES = 0x4
AT_FDCWD = -100

_AT_SYMLINK_NOFOLLOW = 0x100
_AT_EMPTY_PATH = 0x1000
_AT_RECURSIVE = 0x8000
_OPEN_TREE_CLONE = 0x1
_MOVE_MOUNT_F_EMPTY_PATH = 0x4
_MOVE_MOUNT_T_EMPTY_PATH = 0x40
_RESOLVE_NO_XDEV = 0x1
_RESOLVE_NO_MAGICLINKS = 0x2
_RESOLVE_NO_SYMLINKS = 0x4
_FSCONFIG_SET_STRING = 1
_FSCONFIG_CMD_CREATE = 6
_FS_CLOEXEC = 0x1  # for fsopen() and fsmount()
MS_UNBINDABLE = 1 << 17
MS_PRIVATE = 1 << 18
_MS_NOSUID_NODEV_NOEXEC = 0xE
_MS_NOATIME, _MS_NODIRATIME, _MS_STRICTATIME = 1 << 10, 1 << 11, 1 << 24
_MNT_DETACH = 0x2
_STATX_SIZE = 256
_STATX_ATTR_MOUNT_ROOT = 0x2000


def open_exactly(path: str, directory: int = AT_FDCWD) -> int:
    """Return an O_PATH descriptor. Raises OSError if any component but the last is a symbolic link."""
    return _openat2(directory, path, os.O_PATH | os.O_NOFOLLOW, _RESOLVE_NO_SYMLINKS)


def open_in(directory: int, name: str, flags: int) -> int:
    """Open a file of a directory without waiting. Raises OSError if a symbolic link or a mount is in its place."""
    if not flags & os.O_PATH:
        flags |= os.O_NONBLOCK | os.O_NOCTTY
    return _openat2(directory, name, flags, _RESOLVE_NO_SYMLINKS | _RESOLVE_NO_XDEV)


def open_without_magic_links(directory: int, path: str, flags: int) -> int:
    """Open a file. Raises OSError if the path has a link such as /proc/self/cwd, which skips the folders' modes."""
    return _openat2(directory, path, flags, _RESOLVE_NO_MAGICLINKS)


def _openat2(directory: int, path: str, flags: int, resolve: int) -> int:
    how = struct.pack("=QQQ", flags | os.O_CLOEXEC, 0o666 if flags & os.O_CREAT else 0, resolve)  # struct open_how
    return libc.syscall(NR.openat2, directory, os.fsencode(path), how, len(how))


def is_mount_point(file: int) -> bool:
    """Return whether an open file or folder is the root of a mount."""
    status = ctypes.create_string_buffer(_STATX_SIZE)
    libc.syscall(NR.statx, file, b"", _AT_EMPTY_PATH, 0, status)
    [attributes] = struct.unpack_from("=Q", status, 8)  # stx_attributes
    return bool(attributes & _STATX_ATTR_MOUNT_ROOT)


def clone(source: int, attributes: int) -> int:
    """Return a detached, recursive bind mount of an open file or folder. Later mounts of the host do not reach it."""
    flags = _OPEN_TREE_CLONE | os.O_CLOEXEC | _AT_EMPTY_PATH | _AT_RECURSIVE
    tree = libc.syscall(NR.open_tree, source, b"", flags)
    try:
        set_attributes(tree, attributes, propagation=MS_PRIVATE, recursive=True)
    except OSError:
        os.close(tree)
        raise
    return tree


def create(file_system: str, attributes: int, **options: str) -> int:
    """Return a detached mount of a new file system, such as a tmpfs."""
    with libc.closing_fd(libc.syscall(NR.fsopen, file_system.encode(), _FS_CLOEXEC)) as context:
        for name, value in options.items():
            libc.syscall(NR.fsconfig, context, _FSCONFIG_SET_STRING, name.encode(), value.encode(), 0)
        libc.syscall(NR.fsconfig, context, _FSCONFIG_CMD_CREATE, None, None, 0)
        return libc.syscall(NR.fsmount, context, _FS_CLOEXEC, attributes)


def set_attributes(mount: int, attributes: int, *, propagation: int = 0, recursive: bool = False) -> None:
    """Add attributes to a mount, and optionally change its propagation type."""
    request = struct.pack("=QQQQ", attributes, 0, propagation, 0)  # struct mount_attr
    flags = _AT_EMPTY_PATH | (_AT_RECURSIVE if recursive else 0)
    libc.syscall(NR.mount_setattr, mount, b"", flags, request, len(request))


def attach(mount: int, target: int) -> None:
    """Attach a detached mount on top of an open file or folder."""
    libc.syscall(NR.move_mount, mount, b"", target, b"", _MOVE_MOUNT_F_EMPTY_PATH | _MOVE_MOUNT_T_EMPTY_PATH)


def mount_over(target: str, source: str, *, follow: bool = True) -> None:
    """Bind-mount the file `source` read-only over `target` in this mount namespace.

    A symbolic link is itself covered, not followed: a mount on its target would vanish when the host replaces that.
    Without `follow`, the same holds for `source`.
    """
    flags = _OPEN_TREE_CLONE | os.O_CLOEXEC | (0 if follow else _AT_SYMLINK_NOFOLLOW)
    with libc.closing_fd(libc.syscall(NR.open_tree, AT_FDCWD, os.fsencode(source), flags)) as tree:
        set_attributes(tree, READ_ONLY)
        libc.syscall(NR.move_mount, tree, b"", AT_FDCWD, os.fsencode(target), _MOVE_MOUNT_F_EMPTY_PATH)


def mount_proc() -> None:
    """Cover /proc with that of this process's PID namespace.

    In a user namespace, the kernel allows this only if nothing covers a part of the old one, and if both treat access
    times alike.
    """
    old = os.statvfs("/proc").f_flag
    times = old & (_MS_NOATIME | _MS_NODIRATIME) | (0 if old & (os.ST_NOATIME | os.ST_RELATIME) else _MS_STRICTATIME)
    libc.call("mount", b"proc", b"/proc", b"proc", _MS_NOSUID_NODEV_NOEXEC | times, None)


def make_root(mount: int) -> None:
    """Make an attached mount the root of this mount namespace, and remove all mounts outside it."""
    os.fchdir(mount)
    libc.syscall(NR.pivot_root, b".", b".")  # this stacks the old root on top of the new one
    libc.call("umount2", b".", _MNT_DETACH)
    os.chdir("/")
