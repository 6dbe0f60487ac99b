"""The directory of one copy: its runner's lock and socket, its last status, and its logs.

It belongs to the user, not to the switch, so logs outlive both the runner and the switch.
"""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import shutil
import socket
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from appswitch.app import plan
from appswitch.app.status import Status
from appswitch.control import paths
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir


class Record(NamedTuple):
    """`distributed`: it was started with --only. `ended`: its runner has stopped everything and exited."""

    name: str
    file: str
    distributed: bool = False
    ended: bool = False
    boot: str = ""
    parts: Sequence[Status] = ()

    @property
    def digest(self) -> str:
        return plan.digest(self.file, self.name)

    @property
    def is_of_this_boot(self) -> bool:
        return self.boot == _identifier("/proc/sys/kernel/random/boot_id")


class StateDir:
    def __init__(self, run_dir: RunDir, name: str, environ: Mapping[str, str]) -> None:
        self.run_dir, self.name = run_dir, name
        self.path = _base(run_dir, environ) / name
        self.logs = self.path / "logs"
        self.runner_log = self.path / "runner.log"

    def lock(self) -> int | None:
        """A descriptor that makes its holder the only runner; None if another has it. Raises SwitchError."""
        try:
            for folder in (*reversed(self.path.parents[:3]), self.path):
                folder.mkdir(0o700, parents=True, exist_ok=True)
            fd = os.open(self.path / "lock", os.O_RDWR | os.O_CREAT, 0o600)
        except OSError as error:
            raise self.unusable(error) from None
        with suppress(BlockingIOError, FileNotFoundError):
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if os.path.samestat(os.fstat(fd), os.stat(self.path / "lock")):  # else it was pruned meanwhile
                return fd
        os.close(fd)
        return None

    def unusable(self, error: OSError) -> SwitchError:
        return SwitchError(
            f"cannot keep the application's logs in {self.path} ({error.strerror}): fix that, or set "
            "XDG_STATE_HOME to a folder that you can write to"
        )

    def listen(self) -> socket.socket:
        """Begin anew, without the last run's logs. The caller has the lock. Raises OSError."""
        shutil.rmtree(self.logs, ignore_errors=True)
        self.logs.mkdir(0o700)
        (self.path / "runner.sock").unlink(missing_ok=True)
        sock = socket.socket(socket.AF_UNIX)
        with self._address() as address:
            sock.bind(address)
        sock.listen(128)
        return sock

    def connect(self) -> socket.socket | None:
        """None if no runner is up."""
        sock = socket.socket(socket.AF_UNIX)
        with suppress(OSError), self._address() as address:
            sock.connect(address)
            return sock
        sock.close()
        return None

    def has_runner(self) -> bool:
        if (sock := self.connect()) is not None:
            sock.close()
        return sock is not None

    def read(self) -> Record | None:
        """None if there is none, or a power cut has damaged it."""
        try:
            found = json.loads((self.path / "status.json").read_bytes())
            record = Record(*(found[field] for field in Record._fields))
            return record._replace(parts=[Status.from_json(row) for row in found["parts"]])
        except (OSError, ValueError, LookupError, TypeError):
            return None

    def write(self, record: Record) -> None:
        """The caller has the lock. It is not synced, because its processes end with the host too. Raises OSError."""
        document = record._asdict() | {"parts": [row._asdict() for row in record.parts]}
        document["boot"] = record.boot or _identifier("/proc/sys/kernel/random/boot_id")
        (self.path / "status.new").write_text(json.dumps(document))
        os.replace(self.path / "status.new", self.path / "status.json")

    @contextmanager
    def _address(self) -> Iterator[str]:
        """The directory's own path may be too long for a socket."""
        fd = os.open(self.path, os.O_PATH | os.O_DIRECTORY)
        try:
            yield f"/proc/self/fd/{fd}/runner.sock"
        finally:
            os.close(fd)


def copies(run_dir: RunDir, environ: Mapping[str, str]) -> list[tuple[StateDir, Record]]:
    """This user's copies under a switch, running or not."""
    try:
        states = [StateDir(run_dir, name, environ) for name in sorted(os.listdir(_base(run_dir, environ)))]
    except OSError:
        return []
    return [(state, record) for state in states if (record := state.read())]


def prune(run_dir: RunDir, environ: Mapping[str, str]) -> None:
    """Remove the logs of copies that have ended and whose file is gone, such as those of deleted worktrees."""
    for state, record in copies(run_dir, environ):
        is_over = record.ended or not record.is_of_this_boot
        if is_over and not os.path.lexists(record.file) and (lock := state.lock()) is not None:
            shutil.rmtree(state.path, ignore_errors=True)
            os.close(lock)


def _base(run_dir: RunDir, environ: Mapping[str, str]) -> Path:
    """Hosts may share a home directory, and a user may have several switches."""
    machine = _identifier("/etc/machine-id") or socket.gethostname()
    switch = hashlib.sha256(os.fsencode(f"{machine} {os.geteuid()} {os.path.realpath(run_dir.path)}")).hexdigest()
    return Path(paths.user_state(environ)).absolute() / "apps" / switch[:12]


def _identifier(path: str) -> str:
    try:
        return Path(path).read_text(errors="replace").strip()
    except OSError:
        return ""
