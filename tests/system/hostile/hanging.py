"""A user's FUSE file system that hangs on request, like sshfs without its network, and a socket that lingers."""

import os
import signal
import socket
import struct
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from appswitch.linux import libc
from appswitch.linux.arch import NR
from support.modes import Person

_SET_FLAG, _SET_STRING, _CREATE = 0, 1, 6  # the commands of fsconfig(2)
_CLOSE_ON_EXEC = 1


class HangingFiles:
    """The mount is attached nowhere, so none can be left behind. A program reaches it through the descriptor `root`.

    Each name is a file, whose contents the test finds in `folder`. When the server ends, as it does with the test's
    process, every call that waits for it fails.
    """

    def __init__(self, owner: Person, folder: Path, *, allow_other: bool) -> None:
        self.folder = folder
        folder.mkdir()
        with (
            libc.closing_fd(os.open("/dev/fuse", os.O_RDWR)) as device,
            libc.closing_fd(libc.syscall(NR.fsopen, b"fuse", _CLOSE_ON_EXEC)) as context,
        ):
            for key, value in {"fd": device, "rootmode": 40000, "user_id": owner.uid, "group_id": owner.gid}.items():
                libc.syscall(NR.fsconfig, context, _SET_STRING, key.encode(), str(value).encode(), 0)
            if allow_other:
                libc.syscall(NR.fsconfig, context, _SET_FLAG, b"allow_other", None, 0)
            libc.syscall(NR.fsconfig, context, _CREATE, None, None, 0)
            self.root = libc.syscall(NR.fsmount, context, _CLOSE_ON_EXEC, 0)
            server = Path(__file__).with_name("src") / "fuse_server.py"
            self._server = subprocess.Popen([sys.executable, "-IS", server, str(owner.uid), folder], stdin=device)

    def path(self, name: str) -> str:
        """Return a file's path for a process that has inherited `root`."""
        return f"/proc/self/fd/{self.root}/{name}"

    def text(self, name: str) -> str:
        return (self.folder / name).read_text()

    def hang(self) -> None:
        self._server.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self._server.pid, os.WSTOPPED)

    def recover(self) -> None:
        self._server.send_signal(signal.SIGCONT)

    def close(self) -> None:
        self._server.kill()
        self._server.wait()
        os.close(self.root)


@contextmanager
def lingering_socket() -> Iterator[socket.socket]:
    """Yield a TCP socket whose last close waits for as long as the block runs, because nobody reads its data."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        sock = socket.create_connection(listener.getsockname())
        with sock, listener.accept()[0]:
            with suppress(BlockingIOError):
                while True:
                    sock.send(bytes(1 << 20), socket.MSG_DONTWAIT)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 600))
            yield sock
