"""Tells which descriptors of a process lead to the user's terminal."""

import os

from appswitch.features.sandbox.monitor.processes import LiveProcess

_DEV_TTY = os.makedev(5, 0)


class Terminal:
    """The terminal of the calling process: its controlling one, and any on its standard descriptors."""

    def __init__(self) -> None:
        self._devices = [os.fstat(fd) for fd in range(3) if os.isatty(fd)]
        self._caller = LiveProcess(os.getpid(), "/proc/self")
        self.exists = bool(self._devices) or self._caller.has_controlling_terminal

    def is_input_of(self, process: LiveProcess) -> bool:
        """Return whether the terminal is the standard input of a process."""
        return self._is_at(process, "0")

    def is_open_in(self, process: LiveProcess) -> bool:
        """Return whether any descriptor of a process leads to the terminal."""
        try:
            descriptors = os.listdir(f"{process.folder}/fd")
        except PermissionError:
            return self._is_at(process, "0")
        except OSError:
            return False
        return any(self._is_at(process, fd) for fd in descriptors)

    def _is_at(self, process: LiveProcess, fd: str) -> bool:
        path = f"{process.folder}/fd/{fd}"
        try:
            if not os.readlink(path).startswith("/dev/"):  # stat(2) may block on other files
                return False
            status = os.stat(path)
        except PermissionError:  # it is not dumpable, like ssh-agent. A daemon would have left the session.
            return self.exists and process.session == self._caller.session
        except OSError:
            return False
        if status.st_rdev == _DEV_TTY:  # this is the controlling terminal that the process had when it opened the file
            return process.session == self._caller.session or not process.has_controlling_terminal
        return any(os.path.samestat(status, device) for device in self._devices)
