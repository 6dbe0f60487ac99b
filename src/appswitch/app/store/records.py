"""The record of a copy: who it is, what it owns, and how each of its runs was started.

A record lasts from a copy's first start until `app prune` finds it gone. It follows the copy through moves and renames
(`identity.py`). A run's status and logs are in a directory of their own (`state.py`).
"""

import hashlib
import json
import os
import secrets
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from appswitch.app.file import start_command
from appswitch.app.store import files, state
from appswitch.app.store.checkouts import KnownCheckout
from appswitch.linux.folder_id import FolderId
from appswitch.util import formats


class DataFolder(NamedTuple):
    """The folder in which a singleton was last started."""

    dir: str  # the value of its key `dir`, or "" without that
    path: str
    identity: FolderId


class Origin(NamedTuple):
    """How a run was started. The field names are JSON keys."""

    run_dir: str
    folder: FolderId | None = None  # the identity of its file's folder, if that is known
    has_default_switch: bool = False  # neither --run-dir nor APPSWITCH_RUN_DIR was given
    has_default_name: bool = False  # --as was not given
    has_default_file: bool = False  # its file is the one that the folder has without --file
    is_sandboxed: bool = False
    repository: str = ""  # the path under which its settings are remembered
    application: str = ""  # the name that it shares with the application's other copies, if that is known
    file: str = ""
    env_files: Sequence[str] | None = None  # those of --env-file
    command: Sequence[str] = ()  # its start command, if it has one
    singletons: Mapping[str, DataFolder] = {}  # by their keys

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> Origin:
        origin = cls(**{name: fields[name] for name in cls._fields if name in fields})
        return origin._replace(
            folder=_folder_id(fields["folder"]),
            env_files=None if origin.env_files is None else start_command.decode(origin.env_files),
            command=start_command.decode(fields.get("command", [])),
            singletons={
                key: DataFolder(given, path, FolderId(*identity))
                for key, (given, path, identity) in origin.singletons.items()
            },
        )


class CopyRecord(NamedTuple):
    """One copy. The fields after `path` are JSON keys, and describe the copy as it was last started."""

    path: Path  # the record's own file, whose name is the copy's ID
    name: str = ""
    file: str = ""
    as_name: str = ""  # its name if --as has chosen that
    variant: str = ""  # the name of its file, unless that is the folder's default one
    folder: FolderId | None = None  # None behind a `current` link, where only the path counts
    checkout: KnownCheckout | None = None
    subfolder: str = ""  # the path of its folder below the root of that
    repository: str = ""  # the path under which its settings are remembered
    is_confined: bool = False  # this only limits what finds the record; the sandbox has its own store
    browser: str = ""  # the name of the directory with its browser profiles
    docker_owner: str = ""  # the text that labels its objects in Docker
    docker_engines: Sequence[str] = ()  # the sockets of the engines that may have such objects
    origins: Mapping[str, Origin] = {}  # by the directory of each run
    #: The labels of the objects with plain names that it keeps, or None until `docker_owners.py` has settled that.
    docker_kept: Sequence[str] | None = None
    needs_setup: bool = False  # its worktree is new, and `up` has not prepared it yet

    @property
    def id(self) -> str:
        return self.path.stem

    @property
    def folder_path(self) -> str:
        return os.path.dirname(self.file)


def directory(home: str) -> Path:
    """Return the directory of this user's records. Hosts may share a home, and root may have a user's."""
    owner = f"{state.machine_id()} {os.geteuid()}"
    return Path(home, "copies", hashlib.sha256(os.fsencode(owner)).hexdigest()[:12])


def new(home: str) -> CopyRecord:
    return CopyRecord(directory(home) / f"{secrets.token_hex(6)}.json")


def read_all(homes: Sequence[str]) -> list[CopyRecord]:
    """Return the records in these state homes, without any that is damaged or of a later version."""
    paths = (path for home in homes for path in sorted(directory(home).glob("*.json")))
    return [record for path in paths if (record := read(path))]


def read(path: Path) -> CopyRecord | None:
    with suppress(*files.DAMAGE):
        document = json.loads(path.read_bytes())
        if document["version"] == formats.COPY_FILE:
            document = {"docker_kept": None, "needs_setup": False} | document
            kept = document["docker_kept"]
            record = CopyRecord(path, *(document[field] for field in CopyRecord._fields[1:]))
            return record._replace(
                folder=_folder_id(document["folder"]),
                checkout=document["checkout"] and KnownCheckout.from_json(document["checkout"]),
                docker_engines=tuple(record.docker_engines),
                docker_kept=None if kept is None else tuple(kept),
                origins={run: Origin.from_json(fields) for run, fields in document["origins"].items()},
            )
    return None


def change(record: CopyRecord, **fields: Any) -> CopyRecord:
    """Store these fields of a record, and return it with what other commands have stored. Raises SwitchError."""
    if os.path.exists(record.path) and record._replace(**fields) == record:
        return record
    with files.changing(record.path.parent, "the application's record"):
        return _write((read(record.path) or record)._replace(**fields))


def set_origin(record: CopyRecord, run: Path, origin: Origin | None) -> CopyRecord:
    """Like `change`, for how the run with this directory was started. Runs whose directory is gone are forgotten."""
    if os.path.exists(record.path) and record.origins.get(str(run)) == origin:
        return record
    with files.changing(record.path.parent, "the application's record"):
        record = read(record.path) or record
        others = {path: each for path, each in record.origins.items() if path != str(run) and os.path.isdir(path)}
        return _write(record._replace(origins=others | ({str(run): origin} if origin else {})))


def _write(record: CopyRecord) -> CopyRecord:
    document = {"version": formats.COPY_FILE} | record._asdict()
    del document["path"]
    document["checkout"] = record.checkout and record.checkout._asdict()
    document["origins"] = {run: origin._asdict() for run, origin in record.origins.items()}
    files.write(record.path, document)
    return record


def _folder_id(fields: Any) -> FolderId | None:
    return None if fields is None else FolderId(*fields)
