"""Tells a runner whether commands of `app run` are still in its copy, and so may use its Docker or start a part."""

import socket
import time
from contextlib import suppress

from appswitch.app.parts import readiness
from appswitch.control import wire
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.linux.process import program_processes

#: Seconds between two questions to the switch, while only such commands keep the runner up.
_CHECK_INTERVAL = 1.0


class RunCommands:
    """Asks the switch, and keeps a positive answer until `valid_until`."""

    def __init__(self, run_dir: RunDir, copy_digest: str) -> None:
        self._run_dir = run_dir
        self._digest = copy_digest
        self.valid_until = 0.0
        self._expected: list[program_processes.ProcessInfo] = []

    def expect(self, connection: socket.socket) -> None:
        """Count the client's process as a command until it exits."""
        self._forget_exited()
        with suppress(OSError):
            self._expected += filter(None, [program_processes.find(wire.peer_credentials(connection)[0])])

    def exist(self) -> bool:
        if time.monotonic() < self.valid_until:
            return True
        self._forget_exited()
        if self._expected:
            self.valid_until = time.monotonic() + _CHECK_INTERVAL
            return True
        with suppress(SwitchError):  # without a switch, no command may control the application
            programs = readiness.observe(self._run_dir, self._digest).own_programs(self._digest)
            if any(program.is_command for program in programs):
                self.valid_until = time.monotonic() + _CHECK_INTERVAL
                return True
        return False

    def _forget_exited(self) -> None:
        self._expected = [
            each for each in self._expected if (now := program_processes.find(each.pid)) and now.key == each.key
        ]
