"""Finds and signals the processes of one sandbox: those in its user namespace, or in one below that."""

import _signal  # type: ignore[import-not-found]  # the part of `signal` that needs no other import
import os

from appswitch.linux import libc

_NS_GET_PARENT = 0xB702


class LiveProcess:
    """A snapshot of one process, from proc_pid_stat(5). `folder` is that of a live thread in /proc. Raises OSError."""

    def __init__(self, pid: int, folder: str) -> None:
        self.pid = pid
        self.folder = folder
        with open(f"{folder}/stat", "rb") as file:
            start, _, rest = file.read().rpartition(b")")
        fields = rest.split()
        self.name = os.fsdecode(start.partition(b"(")[2])
        self.is_running = fields[0] in (b"R", b"D")
        self.has_exited = fields[0] in (b"Z", b"X")
        self.session = int(fields[3])
        self.has_controlling_terminal = fields[4] != b"0"

    def __str__(self) -> str:
        return f"{self.name} (pid {self.pid})"


class SandboxProcesses:
    """The processes of the sandbox that has this open user namespace. No process can leave a user namespace upward."""

    def __init__(self, namespace_fd: int) -> None:
        self._namespace = os.fstat(namespace_fd).st_ino

    def scan(self) -> list[LiveProcess]:
        """Return the live processes."""
        found = (self._find(int(name)) for name in os.listdir("/proc") if name.isdecimal())
        return [process for process in found if process is not None]

    def send(self, process: LiveProcess, signal_number: int) -> None:
        """Send a signal, unless the process has exited and its pid has gone to one outside the sandbox."""
        try:
            with libc.closing_fd(os.pidfd_open(process.pid)) as pidfd:
                if self._contains(process.pid):
                    _signal.pidfd_send_signal(pidfd, signal_number)
        except OSError:
            pass  # the next scan shows whether it is still there

    def _find(self, pid: int) -> LiveProcess | None:
        try:
            if self._contains(pid):
                for thread in os.listdir(f"/proc/{pid}/task"):  # the main thread may have exited before the others
                    if not (process := LiveProcess(pid, f"/proc/{pid}/task/{thread}")).has_exited:
                        return process
        except OSError:
            pass  # it has exited, or is not the sandbox's
        return None

    def _contains(self, pid: int) -> bool:
        """Return whether a process belongs to the sandbox. Raises OSError if it cannot be inspected."""
        namespace = os.open(f"/proc/{pid}/ns/user", os.O_RDONLY)
        try:
            while os.fstat(namespace).st_ino != self._namespace:
                parent = libc.call("ioctl", namespace, _NS_GET_PARENT)
                os.close(namespace)
                namespace = parent
        except PermissionError:  # the search has reached the monitor's own namespace
            return False
        finally:
            os.close(namespace)
        return True
