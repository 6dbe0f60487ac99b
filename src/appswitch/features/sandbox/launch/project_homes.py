"""Finds, creates and removes the homes that AppSwitch keeps for projects (`model.sandbox.home_records`)."""

import os
lazy import shutil

from appswitch.features.sandbox.launch import paths
from appswitch.linux import folder_handle, libc
from appswitch.model.sandbox import home_records
from appswitch.model.sandbox.home_records import HomeRecord


class ProjectHomes:
    """The homes in this folder of a user's state directory."""

    def __init__(self, folder: str) -> None:
        self._folder = folder
        self._records = f"{folder}/{home_records.FOLDER}"

    def path_of(self, record: HomeRecord) -> str:
        return f"{self._folder}/{record.home}"

    def records(self) -> list[HomeRecord]:
        files = sorted(entry.path for entry in paths.list_folder(self._records) if "." not in entry.name)
        return [record for file in files if (record := home_records.decode(paths.read_bytes(file)))]

    def find(self, project: str, profile: str = "", old_name: str = "") -> HomeRecord:
        """Return the record for a project's real path, whose home need not exist yet. Raises OSError.

        `old_name` is the name that a release before 0.10.0 has given to this profile's home at this path.
        """
        wanted = HomeRecord(profile, project, folder_handle.numbers_of(project))
        if stored := home_records.decode(paths.read_bytes(f"{self._records}/{wanted.key}")):
            wanted.home = stored.home
        else:
            unrecorded = old_name if old_name and os.path.isdir(f"{self._folder}/{old_name}") else ""
            wanted.home = home_records.first_home(wanted, self.records(), unrecorded)
        return wanted

    def save(self, record: HomeRecord) -> None:
        """Store a record unless it is there, and create its home. Raises OSError."""
        path, data = f"{self._records}/{record.key}", record.encode()
        if paths.read_bytes(path) != data:
            paths.make_private_folder(self._records)
            new = f"{path}.{os.urandom(8).hex()}"
            with libc.closing_fd(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)) as file:
                os.write(file, data)
                os.fsync(file)  # `linux.storage` would delay every start by its imports
            os.replace(new, path)
            self._forget(record.home, keep=record.key)
        paths.make_private_folder(self.path_of(record))

    def remove(self, record: HomeRecord) -> None:
        """Remove a home that no sandbox uses, and then its record. Raises OSError."""
        if os.path.isdir(home := self.path_of(record)):
            folders = [home]
            for folder in folders:  # the list grows during the loop
                os.chmod(folder, 0o700)  # Go makes its cache read-only
                folders += [entry.path for entry in paths.list_folder(folder) if entry.is_dir(follow_symlinks=False)]
            shutil.rmtree(home)
        self._forget(record.home)

    def _forget(self, home: str, keep: str = "") -> None:
        for record in self.records():
            if record.home == home and record.key != keep:
                try:
                    os.unlink(f"{self._records}/{record.key}")
                except FileNotFoundError:
                    continue  # another start has done the same


def is_gone(record: HomeRecord) -> bool:
    """Return whether a record's folder is no longer at its last path. It may have been moved."""
    try:
        return not record.is_of(record.folder, folder_handle.numbers_of(record.folder))
    except OSError as error:
        return isinstance(error, FileNotFoundError | NotADirectoryError)
