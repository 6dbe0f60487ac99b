"""Mounts a sandbox's layout as a new root file system, and leaves the host's behind.

The mounts belong to the program's user namespace, in which it has no capability after execve(2). In a nested user
namespace the kernel locks them, so the program can neither unmount one nor make it writable.
"""

import os
import stat

from appswitch.features.sandbox.launch import paths
from appswitch.linux import libc
from appswitch.linux.isolation import mounts
from appswitch.linux.isolation.mounts import NO_DEVICES, NO_SETUID, READ_ONLY
from appswitch.model.sandbox import git_config
from appswitch.model.sandbox.layout import DEVICES, FILTERED, FIXED, HIDDEN, HOME, PRIVATE, READ, WRITE
from appswitch.model.sandbox.request import SandboxError

_ATTRIBUTES = {READ: READ_ONLY | NO_SETUID | NO_DEVICES, WRITE: NO_SETUID, FIXED: NO_SETUID, HOME: NO_SETUID}
_DEVICE_LINKS = {
    "/dev/fd": "/proc/self/fd",
    "/dev/stdin": "/proc/self/fd/0",
    "/dev/stdout": "/proc/self/fd/1",
    "/dev/stderr": "/proc/self/fd/2",
    "/dev/ptmx": "pts/ptmx",
}
#: In the program's private directory: the mount point of the new root, and the file that covers hidden files.
_NEW_ROOT = "root"
_EMPTY_FILE = "empty"
_MAX_COPY_SIZE = 1 << 30


class NewRoot:
    """A root file system under construction. `private_dir` is the tmpfs of `launch.host_files`. Raises OSError."""

    def __init__(self, private_dir: str) -> None:
        self._private_dir = private_dir
        os.mkdir(f"{private_dir}/{_NEW_ROOT}")
        os.mknod(f"{private_dir}/{_EMPTY_FILE}", 0o444)
        self._root = _new_folder("755")
        with libc.closing_fd(mounts.open_exactly(f"{private_dir}/{_NEW_ROOT}")) as mount_point:
            mounts.attach(self._root, mount_point)
        mounts.set_attributes(self._root, 0, propagation=mounts.MS_UNBINDABLE)  # so that no bind mount copies it
        #: Each mount's tmpfs, in which mount points can be created, or None for the host's files.
        self._folders: dict[str, int | None] = {"": self._root}
        self._to_seal = [self._root]

    def add_system(self, *, shares_terminal: bool) -> None:
        """Add a /dev with harmless devices and terminals of the sandbox's own, and the /proc that its init covers."""
        self._bind("/proc", "/proc", 0)
        for device in DEVICES:
            if os.path.exists(device):
                self._bind(device, device, NO_SETUID)
        if shares_terminal and (terminal := _terminal()):
            self._bind("/dev/console", terminal, NO_SETUID)  # ttyname(3) finds it there
        with libc.closing_fd(mounts.create("devpts", NO_SETUID, mode="620", ptmxmode="666")) as terminals:
            self._attach("/dev/pts", terminals)
        self.add_links(_DEVICE_LINKS)

    def add(self, path: str, access: str, text: str = "") -> None:
        """Mount one entry of a layout, after those above it. `text` is that of a filtered file. Raises SandboxError."""
        try:
            if access == PRIVATE or (access == HIDDEN and stat.S_ISDIR(os.lstat(path).st_mode)):
                folder = _new_folder("700" if access == PRIVATE else "755")
                self._attach(path, folder)
                self._folders[path] = folder
                if access == HIDDEN:
                    self._to_seal.append(folder)
            elif access == FILTERED:
                with libc.closing_fd(_mount_of_text(self._private_dir, text)) as copy:
                    self._attach(path, copy)
            elif access == HIDDEN:
                self._bind(path, f"{self._private_dir}/{_EMPTY_FILE}", _ATTRIBUTES[READ])
            else:
                self._bind(path, path, _ATTRIBUTES[access])
        except OSError as error:
            raise SandboxError(
                f"{path} cannot be mounted in the sandbox ({os.strerror(error.errno or 0)}): check that you can "
                "open it, and that nothing is replacing it"
            ) from None

    def copy_files(self, path: str, files: dict[str, bytes] | None) -> None:
        """Fill a private folder with `files`, or else with the links and the executable files of the host's folder."""
        folder = self._folders[path]

        def create(name: str, content: bytes, mode: int) -> None:
            with libc.closing_fd(os.open(name, os.O_WRONLY | os.O_CREAT, mode, dir_fd=folder)) as copy:
                os.write(copy, content)

        if files is not None:
            for name, content in files.items():
                create(name, content, 0o644)
            return
        for entry in paths.list_folder(path):
            if entry.is_symlink():
                os.symlink(os.readlink(entry.path), entry.name, dir_fd=folder)
            elif paths.is_program(entry.path):
                create(entry.name, paths.read_bytes(entry.path, _MAX_COPY_SIZE), 0o755)

    def add_links(self, links: dict[str, str]) -> None:
        """Create the symbolic links that no mounted folder of the host has brought along."""
        for path, target in links.items():
            if path not in self._folders and (place := self._create_parents(path)):
                try:
                    os.symlink(target, place[1], dir_fd=place[0])
                except FileExistsError:
                    continue  # the sandbox has its own, as for /dev/stdin

    def add_files(self, files: dict[str, str]) -> None:
        """Create files with these texts, except where a mount or a link has brought the host's."""
        for path, text in files.items():
            if place := self._create_parents(path):
                mode = 0o755 if text.startswith("#!") else 0o644
                try:
                    file = os.open(place[1], os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode, dir_fd=place[0])
                except FileExistsError:
                    continue
                with libc.closing_fd(file):
                    os.write(file, os.fsencode(text))

    def enter(self) -> None:
        """Make it the root of this mount namespace. Only the private folders and the writable mounts stay writable."""
        for folder in self._to_seal:
            mounts.set_attributes(folder, READ_ONLY, propagation=mounts.MS_PRIVATE)
        mounts.make_root(self._root)
        for own_folder in self._folders.values():
            if own_folder is not None:
                os.close(own_folder)

    def _bind(self, path: str, source: str, attributes: int) -> None:
        with (
            libc.closing_fd(mounts.open_exactly(source)) as file,
            libc.closing_fd(mounts.clone(file, attributes)) as tree,
        ):
            self._attach(path, tree)
        self._folders[path] = None

    def _attach(self, path: str, mount: int) -> None:
        if place := self._create_parents(path):
            folder, name = place
            if stat.S_ISDIR(os.fstat(mount).st_mode):
                _make_folder(name, folder)
            elif not os.access(name, os.F_OK, dir_fd=folder):
                os.mknod(name, 0o644, dir_fd=folder)
        with libc.closing_fd(mounts.open_exactly(path[1:], self._root)) as mount_point:
            mounts.attach(mount, mount_point)

    def _create_parents(self, path: str) -> tuple[int, str] | None:
        """Return the tmpfs that holds a path, and the path within it. Return None for a path in a host folder."""
        top = path.rpartition("/")[0]
        while top not in self._folders:
            top = top.rpartition("/")[0]
        if (folder := self._folders[top]) is None:
            return None
        names = path[len(top) + 1 :].split("/")
        for depth in range(1, len(names)):
            _make_folder("/".join(names[:depth]), folder)
        return folder, "/".join(names)


def cover_again(path: str, access: str, private_dir: str) -> None:
    """Restore an entry of `layout.covers` in the current root, if the host has replaced its file. Raises OSError."""
    with libc.closing_fd(mounts.open_exactly(path)) as file:
        if mounts.is_mount_point(file):
            return
        if access == FILTERED and stat.S_ISREG(os.fstat(file).st_mode):
            cover = _mount_of_text(private_dir, git_config.without_credentials(_read_exactly(path)))
        elif access in (READ, FILTERED):
            cover = mounts.clone(file, _ATTRIBUTES[READ])
        elif stat.S_ISDIR(os.fstat(file).st_mode):
            cover = mounts.create("tmpfs", _ATTRIBUTES[READ], mode="755")
        else:
            with libc.closing_fd(mounts.open_exactly(f"{private_dir}/{_EMPTY_FILE}")) as empty_file:
                cover = mounts.clone(empty_file, _ATTRIBUTES[READ])
        with libc.closing_fd(cover):
            mounts.attach(cover, file)


def _read_exactly(path: str) -> str:
    """Return the text of a file, without following any link. Raises OSError."""
    folder, name = os.path.split(path)
    with (
        libc.closing_fd(mounts.open_exactly(folder)) as parent,
        libc.closing_fd(mounts.open_in(parent, name, os.O_RDONLY)) as file,
    ):
        return os.fsdecode(os.read(file, min(os.fstat(file).st_size, git_config.MAX_SIZE)))


def _mount_of_text(private_dir: str, text: str) -> int:
    """Return a detached, read-only mount of a new file with this text. Raises OSError."""
    name = f"settings-{os.urandom(8).hex()}"
    with (
        libc.closing_fd(mounts.open_exactly(private_dir)) as folder,
        libc.closing_fd(mounts.open_in(folder, name, os.O_WRONLY | os.O_CREAT | os.O_EXCL)) as file,
    ):
        os.write(file, os.fsencode(text))
        return mounts.clone(file, _ATTRIBUTES[READ])


def _new_folder(mode: str) -> int:
    return mounts.create("tmpfs", NO_SETUID | NO_DEVICES, mode=mode)


def _make_folder(name: str, parent: int) -> None:
    if not os.access(name, os.F_OK, dir_fd=parent):
        os.mkdir(name, 0o755, dir_fd=parent)


def _terminal() -> str | None:
    """Return the device of the terminal on standard input, output or error."""
    for fd in range(3):
        try:
            return os.ttyname(fd)
        except OSError:
            continue
    return None
