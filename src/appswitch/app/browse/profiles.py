"""The files of a copy's browser windows: the profiles, and the proxy's record, lock, socket and logs.

They are in the user's state home, or for a snap or a Flatpak in that package's folder. No sandbox sees either
(`features/sandbox/launch/own_files.py`).
"""

import fcntl
import glob
import json
import os
import shutil
import socket
import struct
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from appswitch.app.browse import settings
from appswitch.app.store import state
from appswitch.control import paths
from appswitch.control.errors import SwitchError
from appswitch.linux import libc, storage
from appswitch.linux.process import procfs
from appswitch.linux.sockets import unix_paths
from appswitch.model.sandbox import user_folders

#: Seconds for which the proxy outlasts Firefox, whose successor cannot be recognized while it is being executed.
RESTART_DELAY = 2.0
_RETRY_INTERVAL = 0.05
_RECORD = "browser.json"
#: The file in a profile that Firefox locks, and the variable that names the profile to its updater and its successor.
_FIREFOX_LOCK, _FIREFOX_VARIABLE = ".parentlock", "XRE_PROFILE_PATH="
#: `struct flock`, with its type and its pid.
_FLOCK = struct.Struct("h22xi4x")


class BrowserRecord(NamedTuple):
    """The contents of browser.json, whose keys are these field names."""

    name: str  # the copy's
    folder: str  # that of the copy's file
    machine: str  # hosts may share a home
    port: int = 0  # the proxy's; it lasts, because a running browser ignores new options


class BrowserDir:
    """The directory of one copy's windows. The copy's own record has its name."""

    def __init__(self, path: Path, record: BrowserRecord) -> None:
        self.path = path
        self.record = record
        self.home = str(path.parents[1])
        self.proxy_log = path / "proxy.log"

    @classmethod
    def of_copy(cls, homes: Sequence[str], name: str, record: BrowserRecord) -> BrowserDir:
        """Return the directory in the first of the state `homes` that has it, or else a new one in the first."""
        places = [Path(home, user_folders.BROWSERS, name) for home in homes]
        return cls(next(filter(os.path.isdir, places), places[0]), record)

    def saved_port(self) -> int:
        """Return the proxy's last port, or 0."""
        saved = _read_record(self.path)
        return saved.port if saved else 0

    def save_port(self, port: int) -> None:
        """Write the record. Needs the lock. Raises OSError."""
        document = self.record._replace(port=port)._asdict()
        storage.write_atomically(str(self.path / _RECORD), json.dumps(document).encode())

    def prepare_profile(self, product: str, package_folder: str, port: int) -> Path:
        """Create the profile for a browser, or bring it up to date, and return its path. Raises SwitchError."""
        base = Path(_home(), package_folder, self.path.name) if package_folder else self.path
        profile = base / profile_name(product)
        texts = settings.files(user_folders.KINDS[product], self.record.name, port)
        files = [storage.File(str(profile / name), text.encode(), 0o600) for name, text in texts.items()]
        try:
            for folder in (base.parent, base, profile):
                folder.mkdir(0o700, parents=True, exist_ok=True)
            storage.write_all(files, suffix=f".{os.getpid()}")
        except OSError as error:
            raise SwitchError(f"cannot write the browser's profile {profile} ({error.strerror}): fix that") from None
        return profile

    def browser_log(self, product: str, *, is_first: bool) -> Path:
        """Return the file for the output of a browser, or for that of a further start which only opens a tab."""
        return self.path / (profile_name(product) + (".log" if is_first else "-tab.log"))

    def browser_processes(self, profile: Path | None = None) -> list[int]:
        """Return the pids of this user's processes that use one of the copy's profiles, or any."""
        wanted = str(profile) if profile else f"/{self.path.name}/"
        locks = [profile / _FIREFOX_LOCK] if profile else self._firefox_locks()
        holders = set(filter(None, map(_lock_holder, locks)))
        return sorted(holders.union(pid for pid in procfs.processes() if _was_started_with(pid, wanted)))

    def has_firefox(self) -> bool:
        """Return whether Firefox or a relative has ever used one of the copy's profiles."""
        return bool(self._firefox_locks())

    def _firefox_locks(self) -> list[Path]:
        return [lock for folder in (self.path, *self._package_folders()) for lock in folder.glob(f"*/{_FIREFOX_LOCK}")]

    def _package_folders(self) -> list[Path]:
        """Return the copy's folders of profiles among the files of snaps and Flatpaks."""
        patterns = (f"{pattern}/{glob.escape(self.path.name)}" for pattern in user_folders.PACKAGE_PROFILES)
        return [Path(_home(), path) for pattern in patterns for path in glob.glob(pattern, root_dir=_home())]

    def lock(self) -> int | None:
        """Take the proxy's lock and return its descriptor, or None if it is held. Raises OSError."""
        for folder in (self.path.parent, self.path):
            folder.mkdir(0o700, parents=True, exist_ok=True)
        fd = os.open(self.path / "lock", os.O_RDWR | os.O_CREAT, 0o600)
        with suppress(BlockingIOError):
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if paths.is_same_file(fd, str(self.path / "lock")):  # unless pruned meanwhile
                return fd
        os.close(fd)
        return None

    def listen(self) -> socket.socket:
        """Return the listener at which commands find the proxy. Needs the lock. Raises OSError."""
        (self.path / "proxy.sock").unlink(missing_ok=True)
        with unix_paths.short_address(self.path / "proxy.sock") as address:
            return socket.create_server(address, family=socket.AF_UNIX)

    def connect(self) -> socket.socket | None:
        """Connect to the proxy. Return None if none is running."""
        return unix_paths.connect(self.path / "proxy.sock")

    def remove(self) -> bool:
        """Delete the profiles and the directory. Return False if a window or the proxy uses them. Raises OSError."""
        deadline = time.monotonic() + (2 * RESTART_DELAY if self.has_firefox() else 0)
        while (lock := self.lock()) is None:
            if time.monotonic() >= deadline or self.browser_processes():
                return False
            time.sleep(_RETRY_INTERVAL)  # the proxy may only be waiting for a restart
        with libc.closing_fd(lock):
            if self.browser_processes():
                return False
            for folder in (*self._package_folders(), self.path):
                shutil.rmtree(folder)
        return True


def profile_name(product: str) -> str:
    """Return the name of a browser's profile. Chrome has always shared that of Chromium."""
    return user_folders.CHROMIUM if product == user_folders.CHROME else product


def all_dirs(homes: Sequence[str]) -> list[BrowserDir]:
    """Return this machine's directories in all of these state homes."""
    found = []
    for path in sorted(path for home in homes for path in Path(home, user_folders.BROWSERS).glob("*")):
        if (record := _read_record(path)) and record.machine == state.machine_id():
            found.append(BrowserDir(path, record))
    return found


def _was_started_with(pid: int, profile: str) -> bool:
    """Return whether a process of this user has got a profile whose path contains this text."""
    with suppress(OSError):
        if os.stat(f"/proc/{pid}").st_uid == os.geteuid():
            line = " ".join(procfs.arguments(pid))  # Chromium joins its arguments anyway
            if profile in line and any(option in line for option in settings.PROFILE_OPTIONS):
                return True
            return any(each.startswith(_FIREFOX_VARIABLE) and profile in each for each in procfs.environment(pid))
    return False


def _lock_holder(path: Path) -> int | None:
    """Return the pid of the process that has locked a file, if there is one on this machine."""
    with suppress(OSError), libc.closing_fd(os.open(path, os.O_RDONLY | os.O_NONBLOCK)) as fd:
        kind, pid = _FLOCK.unpack(fcntl.fcntl(fd, fcntl.F_OFD_GETLK, _FLOCK.pack(fcntl.F_WRLCK, 0)))
        if kind != fcntl.F_UNLCK and pid > 0:
            return int(pid)
    return None


def _read_record(path: Path) -> BrowserRecord | None:
    try:
        document = json.loads((path / _RECORD).read_bytes())
        record = BrowserRecord(*(document[field] for field in BrowserRecord._fields))
    except OSError, ValueError, LookupError, TypeError:
        return None
    is_valid = all(isinstance(text, str) for text in record[:3]) and record.port in range(1, 1 << 16)
    return record if is_valid else None


def _home() -> str:
    return os.path.expanduser("~")
