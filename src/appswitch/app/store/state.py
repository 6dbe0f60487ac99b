"""The state directory of one running application (a *copy*): its runner's lock and socket, last status and logs.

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
from appswitch.app.copy.reconcile import Origin
from appswitch.app.file import start_command
from appswitch.app.status import InstanceStatus
from appswitch.app.store import temporary_folder
from appswitch.control import paths
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.linux import storage
from appswitch.linux.folder_id import FolderId
from appswitch.linux.process import procfs
from appswitch.linux.sockets import unix_paths

_RUNNER_LOG = "runner.log"
#: A new runner empties `logs`, so this file never describes an earlier one.
_ORIGIN = "logs/origin.json"


class CopyRecord(NamedTuple):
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

    def read(self) -> CopyRecord | None:
        """Return the saved status, or None if it is missing or a power cut has damaged it."""
        try:
            document = json.loads((self.path / "status.json").read_bytes())
            record = CopyRecord(*(document[field] for field in CopyRecord._fields))
            return record._replace(parts=[InstanceStatus.from_json(row) for row in document["parts"]])
        except OSError, ValueError, LookupError, TypeError:
            return None

    def write(self, record: CopyRecord) -> None:
        """Save the status, without fsync because the parts do not survive a crash. Needs the lock. Raises OSError."""
        document = record._asdict() | {"parts": [row._asdict() for row in record.parts]}
        document["boot"] = record.boot or procfs.boot_id()
        storage.replace_without_sync(str(self.path / "status.json"), json.dumps(document).encode())

    def saved_at(self) -> float:
        """Return the time of the last `write`, or 0."""
        try:
            return (self.path / "status.json").stat().st_mtime
        except OSError:
            return 0.0

    def write_origin(self, origin: Origin) -> None:
        """Save what `read_origin` returns. Call this after `listen`. Raises SwitchError."""
        try:
            if origin != read_origin(self.path):
                self.logs.mkdir(0o700, exist_ok=True)
                storage.replace_without_sync(str(self.path / _ORIGIN), json.dumps(origin._asdict()).encode())
        except OSError as error:
            raise self.unusable_error(error) from None

    def restore_logs(self, origin: Origin | None) -> None:
        """Create the folder of the logs again if it was deleted, with the origin that it had. Raises OSError."""
        if (self.path / _ORIGIN).exists():
            return
        self.logs.mkdir(0o700, exist_ok=True)
        if origin is not None:
            storage.write_atomically(str(self.path / _ORIGIN), json.dumps(origin._asdict()).encode())

    def read_env_files(self) -> list[Path] | None:
        """Return the files of --env-file with which the copy was started, or None if the option was not given."""
        try:
            return [Path(name) for name in json.loads((self.path / "env-files.json").read_bytes())]
        except OSError, ValueError, TypeError:
            return None

    def write_env_files(self, files: Sequence[Path] | None) -> None:
        """Save what `read_env_files` returns. Raises SwitchError."""
        path = self.path / "env-files.json"
        try:
            if files is None:
                path.unlink(missing_ok=True)
            else:
                storage.write_atomically(str(path), json.dumps(list(map(str, files))).encode())
        except OSError as error:
            raise self.unusable_error(error) from None

    def read_command(self) -> Sequence[str]:
        """Return the words of the start command with which the copy was last started, or none."""
        try:
            return start_command.decode(json.loads((self.path / "command.json").read_bytes()))
        except OSError, ValueError, TypeError:
            return ()

    def write_command(self, words: Sequence[str]) -> None:
        """Save what `read_command` returns. Raises SwitchError."""
        path = self.path / "command.json"
        try:
            if not words:
                path.unlink(missing_ok=True)
            elif tuple(words) != self.read_command():
                storage.write_atomically(str(path), json.dumps(list(words)).encode())
        except OSError as error:
            raise self.unusable_error(error) from None


def read_origin(path: Path) -> Origin | None:
    """Return how the copy with the directory `path` was started, or None if that is not stored."""
    try:
        document = {"application": ""} | json.loads((path / _ORIGIN).read_bytes())  # a stored origin may lack that
        origin = Origin(*(document[field] for field in Origin._fields))
        return origin._replace(folder=FolderId(*document["folder"]))
    except OSError, ValueError, LookupError, TypeError:
        return None


def is_runner_log(path: Path) -> bool:
    return path.match(f"apps/*/*/{_RUNNER_LOG}")


def home_of(path: Path) -> str:
    """Return the state home that has the directory of a copy."""
    return str(path.parents[2])


def copies(run_dir: RunDir, home: str) -> list[tuple[StateDir, CopyRecord]]:
    """Return this user's copies under a switch, whether running or not."""
    try:
        states = [StateDir(run_dir, name, home) for name in sorted(os.listdir(_base_dir(run_dir, home)))]
    except OSError:
        return []
    return [(state, record) for state in states if (record := state.read())]


def prune(run_dir: RunDir, home: str) -> None:
    """Remove the logs and the TMPDIR of copies that have ended and whose file is gone, as in a deleted worktree."""
    for state, record in copies(run_dir, home):
        is_over = record.ended or not record.is_of_this_boot
        if is_over and not start_command.file_exists(record.file) and (lock := state.lock()) is not None:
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
