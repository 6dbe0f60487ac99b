"""The directory of one *run* of a copy: its runner's lock and socket, its last status, and its logs.

The *runner* is the process that supervises the application. The directory belongs to the user, so logs outlive both
the runner and the switch.
"""

import fcntl
import hashlib
import json
import os
import shutil
import socket
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from appswitch.app import plan
from appswitch.app.file import start_command
from appswitch.app.status import InstanceStatus
from appswitch.app.store import temporary_folder
from appswitch.control import paths
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.linux import storage
from appswitch.linux.process import procfs
from appswitch.linux.sockets import unix_paths

_RUNNER_LOG = "runner.log"


class RunStatus(NamedTuple):
    """The contents of status.json, whose keys are these field names."""

    name: str
    file: str
    distributed: bool = False  # the copy was started with --only
    ended: bool = False  # its runner has stopped everything and exited
    boot: str = ""  # the kernel's boot ID
    parts: Sequence[InstanceStatus] = ()

    @property
    def digest(self) -> str:
        return plan.digest(self.file, self.name)

    @property
    def is_of_this_boot(self) -> bool:
        return self.boot == procfs.boot_id()


class StateDir:
    """The directory of the copy `name` under a switch. `home` is the state home (`paths.user_state`) that has it."""

    def __init__(self, run_dir: RunDir, name: str, home: str) -> None:
        self.run_dir = run_dir
        self.name = name
        self.home = os.path.realpath(home)
        self.path = _base_dir(run_dir, self.home) / name
        self.logs = self.path / "logs"
        self.runner_log = self.path / _RUNNER_LOG

    def lock(self) -> int | None:
        """Take the runner's lock and return its descriptor, or None if it is held. Raises SwitchError on I/O errors."""
        try:
            for folder in (*reversed(self.path.parents[:3]), self.path):
                folder.mkdir(0o700, parents=True, exist_ok=True)
            fd = os.open(self.path / "lock", os.O_RDWR | os.O_CREAT, 0o600)
        except OSError as error:
            raise self.unusable_error(error) from None
        with suppress(BlockingIOError):
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if paths.is_same_file(fd, str(self.path / "lock")):  # unless pruned meanwhile
                return fd
        os.close(fd)
        return None

    def unusable_error(self, error: OSError) -> SwitchError:
        return SwitchError(
            f"cannot keep the application's logs in {self.path} ({error.strerror}): fix that, or set "
            "XDG_STATE_HOME to a folder that you can write to"
        )

    def listen(self) -> socket.socket:
        """Delete the last run's logs and return the runner's listening socket. Needs the lock. Raises OSError."""
        shutil.rmtree(self.logs, ignore_errors=True)
        self.logs.mkdir(0o700)
        (self.path / "runner.sock").unlink(missing_ok=True)
        sock = socket.socket(socket.AF_UNIX)
        with unix_paths.short_address(self.path / "runner.sock") as address:
            sock.bind(address)
        sock.listen(128)
        return sock

    def connect(self) -> socket.socket | None:
        """Connect to the runner. Return None if none is running."""
        return unix_paths.connect(self.path / "runner.sock")

    def has_runner(self) -> bool:
        if (sock := self.connect()) is not None:
            sock.close()
        return sock is not None

    def read(self) -> RunStatus | None:
        """Return the saved status, or None if it is missing or a power cut has damaged it."""
        try:
            document = json.loads((self.path / "status.json").read_bytes())
            status = RunStatus(*(document[field] for field in RunStatus._fields))
            return status._replace(parts=[InstanceStatus.from_json(row) for row in document["parts"]])
        except OSError, ValueError, LookupError, TypeError:
            return None

    def write(self, status: RunStatus) -> None:
        """Save the status, without fsync because the parts do not survive a crash. Needs the lock. Raises OSError."""
        document = status._asdict() | {"parts": [row._asdict() for row in status.parts]}
        document["boot"] = status.boot or procfs.boot_id()
        storage.replace_without_sync(str(self.path / "status.json"), json.dumps(document).encode())

    def saved_at(self) -> float:
        """Return the time of the last `write`, or 0."""
        try:
            return (self.path / "status.json").stat().st_mtime
        except OSError:
            return 0.0


def is_runner_log(path: Path) -> bool:
    return path.match(f"apps/*/*/{_RUNNER_LOG}")


def home_of(path: Path) -> str:
    """Return the state home that has the directory of a copy."""
    return str(path.parents[2])


def runs(run_dir: RunDir, home: str) -> list[tuple[StateDir, RunStatus]]:
    """Return this user's runs under a switch, whether running or not."""
    try:
        states = [StateDir(run_dir, name, home) for name in sorted(os.listdir(_base_dir(run_dir, home)))]
    except OSError:
        return []
    return [(state, status) for state in states if (status := state.read())]


def prune(run_dir: RunDir, home: str) -> None:
    """Remove the logs and the TMPDIR of copies that have ended and whose file is gone, as in a deleted worktree."""
    for state, status in runs(run_dir, home):
        is_over = status.ended or not status.is_of_this_boot
        if is_over and not start_command.file_exists(status.file) and (lock := state.lock()) is not None:
            temporary_folder.remove(state.path)
            shutil.rmtree(state.path, ignore_errors=True)
            os.close(lock)


def machine_id() -> str:
    """Return a text that differs between hosts that share a home."""
    return procfs.read_text("/etc/machine-id").strip() or socket.gethostname()


def _base_dir(run_dir: RunDir, home: str) -> Path:
    """Return a directory unique to the host and switch: hosts may share a home, and a user may run several switches."""
    switch = f"{machine_id()} {os.geteuid()} {os.path.realpath(run_dir.path)}"
    return Path(home, "apps", hashlib.sha256(os.fsencode(switch)).hexdigest()[:12])
