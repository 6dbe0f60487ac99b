"""Keeps the node's switch up, from the DaemonSet's privileged container, and reports its state to the probes."""

from __future__ import annotations

import fcntl
import logging
import os
import signal
import subprocess
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.wire import GetCapabilities
from appswitch.features.kubernetes import host, install, probe

log = logging.getLogger("appswitch.monitor")

UP, DOWN, SILENT = "up", "down", "not answering"
#: Seconds that the switch may be in each bad state. Where there is systemd, it restarts the switch before that.
GRACE = {DOWN: 5.0, SILENT: 60.0}
_CHECK_INTERVAL = 1.0


def run(arguments: list[str], settings: Mapping[str, str], status_file: str) -> NoReturn:
    """Watch the switch forever. `arguments` are the installer's. Raises SwitchError if it cannot be started again."""
    run_dir = RunDir(f"{host.ROOT}{install.run_dir_of(settings)}")
    fcntl.flock(os.open(f"{host.ROOT}{install.HOME}", os.O_RDONLY), fcntl.LOCK_SH)  # holds off `uninstall`
    state, since = UP, 0.0
    while True:
        if (found := _check(run_dir)) != state:
            state, since = found, time.monotonic()
            log.log(logging.INFO if state == UP else logging.WARNING, "the switch is %s", state)
        probe.write_status(status_file, "" if state == UP else f"the node's switch is {state}")
        if state != UP and time.monotonic() - since > GRACE[state]:
            if state == DOWN:
                _start(arguments, settings)
            else:
                _kill_supervisor(run_dir)
            since = time.monotonic()
        time.sleep(_CHECK_INTERVAL)


def _check(run_dir: RunDir) -> str:
    try:
        if (connection := client.connect(run_dir, uid=0)) is None:
            return DOWN
        with connection, suppress(client.Refused):  # a refusal is an answer too
            connection.request(GetCapabilities())
    except SwitchError:
        return SILENT
    return UP


def _start(arguments: list[str], settings: Mapping[str, str]) -> None:
    """Run the installer of the node's current release, which during a rollout may be newer than ours."""
    log.warning("starting the switch again")
    command = [str(install.CURRENT / "bin/appswitch"), *arguments, "--on-host"]
    if subprocess.run(command, env=install.environment(settings), preexec_fn=host.enter).returncode:
        raise SwitchError("the switch is down, and cannot be started: the lines above say why")


def _kill_supervisor(run_dir: RunDir) -> None:
    """Kill the process that should answer. The switch replaces it, and its programs keep their connections."""
    with suppress(OSError, ValueError):
        pid = int(Path(run_dir.lock).read_text())
        if os.path.samefile(f"/proc/{pid}/cwd", run_dir.path):  # otherwise the pid has been reused
            log.warning("killing the switch's supervisor, process %d", pid)
            os.kill(pid, signal.SIGKILL)
