"""Starts the manager of a private network, and sends it requests. `manager.py` answers them.

The manager's directory is removed when it ends, and has these entries:

    switch/                 the switch's run directory
    private/manager.sock    takes one request on each connection, in the format of the control socket
    private/*.log           the programs' output
    private/state/          the state and the logs of applications
    private/worker-RUN      the name of the xdist worker that owns the network
"""

import fcntl
import json
import os
import select
import socket
import subprocess
from collections.abc import Sequence
from typing import Any

from appswitch.control import wire
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import ControlRequest
from appswitch.linux import libc
from appswitch.util.installation import interpreter

#: The start of the name of each manager's directory.
DIRECTORY_PREFIX = "appswitch-test-"
#: Under `pytest --appswitch`, this variable has the directory of the manager whose switch serves the tests.
DIRECTORY_VARIABLE = "PYTEST_APPSWITCH"
#: Its value, if any. It is read at the start, because tests may clear the environment.
ENCLOSING_DIRECTORY = os.environ.get(DIRECTORY_VARIABLE)
#: Debuggers such as debugpy add themselves to each Python that is started directly. With their threads, the switch
#: could not create its user namespace.
_THROUGH_SHELL = ("/bin/sh", "-c", 'exec "$@"', "sh")
_REAPER = "appswitch.testing.reaper"


class ManagerClient:
    """The paths in a manager's directory, and the requests to it. It holds no descriptor, and is thread-safe."""

    def __init__(self, directory: str) -> None:
        self.directory = directory
        self.run_dir = RunDir(f"{directory}/switch")
        self.private = f"{directory}/private"
        self.socket_path = f"{self.private}/manager.sock"

    def call(self, op: str, fds: Sequence[int] = (), **arguments: object) -> Any:
        """Call the manager's method `op`, and return its result. Raises SwitchError."""
        try:
            with socket.socket(socket.AF_UNIX) as sock:
                sock.settimeout(None)  # tests may have set a default
                sock.connect(self.socket_path)
                wire.send(sock, {"op": op, "arguments": arguments}, fds)
                reply = wire.receive(sock)
        except ConnectionError, FileNotFoundError:
            raise SwitchError(f"the network in {self.directory} has ended: create a new one") from None
        except wire.MalformedMessage:
            raise SwitchError("the command and its environment are too large: pass data in a file") from None
        if "error" in reply:
            raise SwitchError(reply["error"])
        return reply["result"]

    def request(self, request: ControlRequest) -> Any:
        """Send the switch a request that the caller itself may not be allowed to make, and return its result."""
        return self.call("request", message=request.message())

    def close(self) -> None:
        """End the network, and wait until its processes and files are gone."""
        try:
            with libc.closing_fd(os.pidfd_open(self.call("reaper_pid"))) as reaper:
                self.call("close")
                exits = select.poll()
                exits.register(reaper, select.POLLIN)
                exits.poll()
        except SwitchError, ProcessLookupError:
            pass  # it has already ended


def start_manager(up_options: Sequence[str]) -> ManagerClient:
    """Start a manager with its switch. Both end when this process does. Raises SwitchError."""
    with libc.closing_fd(_copy_stderr()) as stderr, libc.closing_fd(os.pidfd_open(os.getpid())) as owner:
        reaper = interpreter.command(["-P", "-m", _REAPER], [str(os.getpid()), str(owner), str(stderr)], _REAPER)
        started = subprocess.run(
            [*_THROUGH_SHELL, *reaper, *up_options],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            pass_fds=[owner, stderr],
            start_new_session=True,
        )
    if not started.stdout.endswith(b"\n"):
        reason = started.stderr.decode(errors="replace").strip().removeprefix("appswitch: ")
        raise SwitchError(f"the private switch cannot start: {reason or 'run `appswitch doctor`'}")
    return ManagerClient(json.loads(started.stdout.splitlines()[-1]))


def _copy_stderr() -> int:
    """Return a copy of standard error, or of /dev/null if that is closed, with a number above the standard ones."""
    with libc.closing_fd(os.open(os.devnull, os.O_WRONLY)) as null:
        try:
            return fcntl.fcntl(2, fcntl.F_DUPFD_CLOEXEC, 3)
        except OSError:
            return fcntl.fcntl(null, fcntl.F_DUPFD_CLOEXEC, 3)
