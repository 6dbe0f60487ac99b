"""Tells a runner whether commands of `app run` are still in its copy, and so may ask it to start a part again."""

import time
from contextlib import suppress

from appswitch.app.parts import readiness
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.model.apps.app_tags import COMMAND_PART

#: Seconds between two questions to the switch, while only such commands keep the runner up.
_CHECK_INTERVAL = 1.0


class RunCommands:
    """Asks the switch, and keeps a positive answer until `valid_until`."""

    def __init__(self, run_dir: RunDir, copy_digest: str) -> None:
        self._run_dir = run_dir
        self._digest = copy_digest
        self.valid_until = 0.0

    def exist(self) -> bool:
        if time.monotonic() < self.valid_until:
            return True
        with suppress(SwitchError):  # without a switch, no command may control the application
            programs = readiness.observe(self._run_dir, self._digest).own_programs(self._digest)
            commands = (program for program in programs if not program.managed)  # a browser's dialer is managed
            if any(program.label == f"{program.name}/{COMMAND_PART}" for program in commands):
                self.valid_until = time.monotonic() + _CHECK_INTERVAL
                return True
        return False
