"""A copy's *ledger* is a file beside its record, which names its source and says how far each volume has come.

`app up` writes the source, and the proxy the rest. The functions raise DockerError.
"""

import fcntl
import json
import os
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from appswitch.features.docker.settings import DockerError, DockerSettings, Document
from appswitch.linux import libc, storage
from appswitch.util import formats


class DataSource(NamedTuple):
    """The copy whose volumes are copied. The field names are JSON keys."""

    key: str  # finds the copy again (`app/copy/data_source.py`)
    name: str
    settings: DockerSettings  # with its Compose projects
    #: The Compose project that is named after the source's top folder, and the one that is named after this copy's.
    folder_project: str
    own_folder_project: str


class VolumeLedger(NamedTuple):
    """The contents of the file. Volumes have the engine's names, and the field names are JSON keys."""

    source: DataSource | None = None
    #: The request that creates each volume which no container may mount until it is seeded.
    waiting: Mapping[str, Document] = {}
    copying: Sequence[str] = ()  # those of them that may have a part of their data
    seeded: Sequence[str] = ()


def path_of(record: str) -> str:
    """Return the path of the ledger of the copy whose record is at this path."""
    return record.removesuffix(".json") + ".volumes"


def read(record: str) -> VolumeLedger:
    """Return a copy's ledger, which is empty if it has never had a source."""
    if not record or not os.path.lexists(path := path_of(record)):
        return VolumeLedger()
    try:
        with open(path, "rb") as file:
            return _decode(json.load(file))
    except OSError, ValueError, LookupError, TypeError:
        raise DockerError(
            f"{path} is damaged or of a later version, so it is unknown which volumes have all their data: remove that "
            "file, and any volume whose copying was interrupted",
            500,
        ) from None


def update(record: str, change: Callable[[VolumeLedger], VolumeLedger]) -> VolumeLedger:
    """Store a change of a copy's ledger, and return the result."""
    path = path_of(record)
    try:
        with libc.closing_fd(os.open(os.path.dirname(path), os.O_RDONLY | os.O_DIRECTORY)) as folder:
            fcntl.flock(folder, fcntl.LOCK_EX)
            if (changed := change(stored := read(record))) != stored:
                storage.write_atomically(path, json.dumps(_encode(changed), indent=2).encode())
            return changed
    except OSError as error:
        raise DockerError(f"cannot write {path} ({error.strerror}): fix that, and try again", 500) from None


def _encode(ledger: VolumeLedger) -> Document:
    source = ledger.source and ledger.source._asdict() | {"settings": ledger.source.settings._asdict()}
    return {"version": formats.VOLUMES_FILE} | ledger._asdict() | {"source": source}


def _decode(fields: Document) -> VolumeLedger:
    if fields["version"] != formats.VOLUMES_FILE:
        raise ValueError("it has another version")
    source = None
    if stored := fields["source"]:
        source = DataSource(*(stored[name] for name in DataSource._fields))
        source = source._replace(settings=DockerSettings.from_json(stored["settings"]))
    return VolumeLedger(source, dict(fields["waiting"]), tuple(fields["copying"]), tuple(fields["seeded"]))
