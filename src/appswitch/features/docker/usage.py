"""Remembers which containers a copy has used and started, because the main copy's may be older than any label."""

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from appswitch.features.docker.names import FOLDER_LABEL, Names, labels_of
from appswitch.features.docker.settings import DockerSettings, Document
from appswitch.linux import storage
from appswitch.linux.process import procfs


class Usage(NamedTuple):
    """The IDs of containers. The field names are JSON keys."""

    used: set[str]  # their ports are on the copy's localhost
    started: set[str]  # `app down` stops these

    def is_own(self, container: Document, settings: DockerSettings) -> bool:
        """Return whether a listed or inspected container belongs to the copy, so that the copy has its ports."""
        names = Names.of(settings)
        owner = names.owner_of(container)
        if names.is_separate or owner == names.owner:
            return owner == names.owner
        return container["Id"] in self.used or (not owner and is_from_checkout(container, settings.root))


def read(settings: DockerSettings) -> Usage:
    """Return what `write` has stored. A missing or damaged file counts as empty."""
    with suppress(OSError, ValueError, LookupError, TypeError), open(settings.usage_file, "rb") as file:
        document = json.load(file)
        return Usage(*(set(document[field]) for field in Usage._fields))
    return Usage(set(), set())


def write(settings: DockerSettings, usage: Usage) -> None:
    """Replace the file. Raises OSError."""
    document = {field: sorted(ids) for field, ids in usage._asdict().items()}
    storage.write_atomically(settings.usage_file, json.dumps(document).encode())


def is_from_checkout(container: Document, root: str) -> bool:
    """Return whether Compose has created a container for a folder of this checkout, and not of one nested in it."""
    folder = labels_of(container).get(FOLDER_LABEL, "")
    if not os.path.isabs(folder):
        return False
    folder = os.path.realpath(folder)
    if (real_root := os.path.realpath(root)) != root:  # it lies behind a `current` link, so each release counts
        link = next(each for each in (Path(root), *Path(root).parents) if each.is_symlink())
        return Path(folder).is_relative_to(link.resolve().parent if link.name == "current" else real_root)
    while folder not in (root, "/") and not _is_checkout(folder):
        folder = os.path.dirname(folder)
    return folder == root


def _is_checkout(folder: str) -> bool:
    """Return whether a folder is the top of a clone or of a linked worktree, and not of a submodule."""
    path = f"{folder}/.git"
    return os.path.isdir(path) or (os.path.isfile(path) and "/modules/" not in procfs.read_text(path))


def sharing_warning(container: Document, root: str) -> str | None:
    """Return a warning if a container that the main copy uses was created for another checkout."""
    folder = labels_of(container).get(FOLDER_LABEL)
    if not folder or not os.path.isdir(folder) or is_from_checkout(container, root):
        return None
    return (
        f"this folder uses containers and data of {folder}, which is another project's: for separate ones, give this "
        "copy a name with --as NAME"
    )
