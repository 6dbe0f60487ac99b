"""Manages RUN_DIR.standby, the run directory of the process that serves programs while their switch is down.

The next switch connects to a socket in it to adopt the programs. It also preserves two inodes that the programs' mounts
depend on: the file `resolv.conf`, and the mount point `stats`, which is named `aside` here.
"""

import fcntl
import os
import socket
from contextlib import ExitStack, suppress
from pathlib import Path
lazy import tempfile

from appswitch.control import paths
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.dns import resolv_conf
from appswitch.linux import libc
from appswitch.linux.arch import NR

_SOCKET = "adopt.sock"
_AT_FDCWD, _RENAME_EXCHANGE = -100, 2


class StandbyDirectory:
    """An open standby directory. Raises OSError if it cannot be opened, or SwitchError if it is not private."""

    def __init__(self, path: str) -> None:
        self.run_dir = RunDir(path)
        self.fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
        stat = os.fstat(self.fd)
        if stat.st_uid != os.geteuid() or stat.st_mode & 0o077:
            self.close()
            raise SwitchError(f"{path} is not a private directory of user {os.geteuid()}")
        self._address = f"/proc/self/fd/{self.fd}/{_SOCKET}"  # the full path may be too long for a socket

    @classmethod
    def create(cls, switch: RunDir | None) -> StandbyDirectory:
        """Create the standby directory of `switch`. For None, create a temporary one that no switch will adopt."""
        if switch is None:
            return cls(tempfile.mkdtemp(prefix="appswitch-standby-"))
        os.mkdir(switch.standby, 0o700)
        return cls(switch.standby)

    def set_up(self) -> socket.socket:
        """Lock the directory against /tmp cleaners (tmpfiles.d(5)) and populate it. Return the adoption listener."""
        fcntl.flock(self.fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        with ExitStack() as on_failure:
            listener = on_failure.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET))
            listener.bind(self._address)
            listener.listen()
            paths.create_subdirectories(self.run_dir)
            on_failure.pop_all()
        return listener

    def connect(self, sock: socket.socket) -> bool:
        """Connect to the standby process. If it was killed, remove the directory and return False."""
        try:
            sock.connect(self._address)
        except ConnectionRefusedError:
            self.remove()
            return False
        return True

    def take_mounted(self, switch: RunDir) -> None:
        """Move the mounted inodes here from a switch's run directory that is about to be removed."""
        with suppress(OSError):  # fails if they are on another file system
            os.rename(switch.resolv_conf, self.run_dir.resolv_conf)
            os.rename(switch.stats, f"{self.run_dir}/aside")
            for path in Path(self.run_dir.path, "aside").iterdir():
                path.unlink()

    def return_mounted(self, switch: RunDir) -> None:
        """Move the mounted inodes into a new switch's run directory, keeping its contents. Raises OSError."""
        resolv_conf.overwrite(self.run_dir.resolv_conf, Path(switch.resolv_conf).read_text())
        os.replace(self.run_dir.resolv_conf, switch.resolv_conf)
        aside = f"{self.run_dir}/aside"
        for name in os.listdir(switch.stats):
            os.link(f"{switch.stats}/{name}", f"{aside}/{name}")
        old, new = os.fsencode(aside), os.fsencode(switch.stats)
        libc.syscall(NR.renameat2, _AT_FDCWD, old, _AT_FDCWD, new, _RENAME_EXCHANGE)  # musl has no such function

    def remove(self) -> None:
        """Delete the directory, unless another one has replaced it at the same path."""
        with suppress(OSError):
            if os.path.samestat(os.lstat(self.run_dir.path), os.fstat(self.fd)):
                paths.remove_tree(self.run_dir.path)

    def close(self) -> None:
        os.close(self.fd)
