"""Gathers what `causes` needs: the servers of this network, those that have ended, and those of other xdist workers.

The workers of a run find each other by a file that each puts into its manager's directory.
"""

import os
import shlex
import signal
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

import pytest

from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import ListPrograms, ListServices
from appswitch.testing import RunningApp, RunningProgram
from appswitch.testing.manager_client import DIRECTORY_PREFIX, ENCLOSING_DIRECTORY, ManagerClient
from appswitch.testing.pytest_plugin.causes import EndedServer, KnownServers, Rows


def has_other_workers(config: pytest.Config) -> bool:
    """Return whether this is one of several xdist workers that each have their own network."""
    return ENCLOSING_DIRECTORY is not None and getattr(config, "workerinput", {}).get("workercount", 1) > 1


def announce_worker(config: pytest.Config) -> None:
    """Let the run's other workers find this one's switch."""
    if ENCLOSING_DIRECTORY is not None and has_other_workers(config):
        _worker_file(config, ManagerClient(ENCLOSING_DIRECTORY)).write_text(vars(config)["workerinput"]["workerid"])


def gather(config: pytest.Config, run_dir: RunDir, started: Sequence[RunningProgram | RunningApp]) -> KnownServers:
    """Ask the switches. Raises SwitchError if this network's does not answer."""
    services = client.request(run_dir, ListServices())["result"]
    programs = client.request(run_dir, ListPrograms())["result"]
    return KnownServers(services, programs, list(_ended(started, programs)), dict(_other_workers(config)))


def _ended(started: Sequence[RunningProgram | RunningApp], programs: Rows) -> Iterator[EndedServer]:
    for each in reversed(started):
        if isinstance(each, RunningApp):
            if all(row["name"] != each.name for row in programs):
                yield EndedServer(each.name, "the application has ended")
        elif (code := each.poll()) is not None:
            has_daemon = code == 0 and not each._is_stopped and any(row["pid"] == each.pid for row in programs)
            if not has_daemon:
                yield EndedServer(each.name or "", _ending(each, code), each._ready_services)


def _ending(program: RunningProgram, code: int) -> str:
    server = f"its server ({shlex.quote(os.path.basename(program.args[0]))}, pid {program.pid})"
    if code < 0:
        return f"{server} was ended by signal {-code} ({signal.strsignal(-code)})"
    return f"{server} has exited with code {code}"


def _other_workers(config: pytest.Config) -> Iterator[tuple[str, Rows]]:
    if ENCLOSING_DIRECTORY is None or not has_other_workers(config):
        return
    own = Path(ENCLOSING_DIRECTORY)
    for directory in sorted(own.parent.glob(f"{DIRECTORY_PREFIX}*")):
        manager = ManagerClient(str(directory))
        with suppress(OSError, SwitchError):  # it belongs to another run, or has just ended
            if directory != own and directory.lstat().st_uid == os.geteuid():
                worker = _worker_file(config, manager).read_text()
                yield worker, client.request(manager.run_dir, ListServices())["result"]


def _worker_file(config: pytest.Config, manager: ManagerClient) -> Path:
    run = quote(vars(config)["workerinput"]["testrunuid"], safe="")
    return Path(manager.private, f"worker-{run}")
