"""Settles under which names a copy has its objects in Docker, when it first uses an engine (`docker_claims.py`).

A copy with a prefix is settled for good. One with the plain names is examined again until it has objects of its own,
because another clone may use them first.
"""

import os
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

from appswitch.app.file import git_layout, releases
from appswitch.app.store import checkouts, docker_claims, docker_folders
from appswitch.app.store.docker_claims import DockerFolder, PlainObject
from appswitch.app.store.records import CopyRecord
from appswitch.app.store.registry import CopyRegistry
from appswitch.features.docker import contexts, names, usage
from appswitch.features.docker.engine import DockerEngine
from appswitch.features.docker.names import CONTAINERS, FOLDER_LABEL, OWNER_LABEL, PROJECT_LABEL, VOLUMES, labels_of
from appswitch.features.docker.seeding import ledger
from appswitch.features.docker.settings import DockerSettings, Document

_SERVICE_LABEL = "com.docker.compose.service"


class SettledNames(NamedTuple):
    """A copy's settings, and what its user must be told once, or ""."""

    settings: DockerSettings
    notice: str = ""


def presumed(registry: CopyRegistry, record: CopyRecord, socket: str, engine: str) -> DockerSettings:
    """Return a copy's settings as far as they are known without asking the engine. Nothing is stored."""
    root = _root_of(Path(record.folder_path))
    return _with_names(DockerSettings(socket, engine, "", str(root), record=str(record.path)), registry, record)


def settle(registry: CopyRegistry, settings: DockerSettings) -> SettledNames:
    """Store whose names the copy with these presumed settings has. Raises SwitchError."""
    record = registry.at(Path(settings.record))
    if record.docker_kept is not None:
        record = registry.use_docker(record, settings.engine, record.docker_kept)
        return SettledNames(_with_names(settings, registry, record))
    contexts.check_engine(settings.engine)
    engine = DockerEngine(settings.engine, contexts.TIMEOUT)
    rows = {kind: engine.list(kind) for kind in (CONTAINERS, VOLUMES)}
    objects = [found for kind in rows for row in rows[kind] if (found := _plain_object(kind, row, settings.root))]
    own = _describe(registry, Path(settings.root), record)
    has_prefix = not names.is_main(settings.owner)
    is_new = not any(labels_of(row).get(OWNER_LABEL) == settings.owner for kind in rows for row in rows[kind])
    if not (has_prefix or is_new):  # its record may have been lost
        own = own._replace(owners={*own.owners, settings.owner})
    kept: tuple[str, ...] | None = ()
    if not record.as_name and (is_new or not has_prefix):
        kin = _kin(registry, record, own, objects)
        has_prefix = has_prefix or not docker_claims.has_plain_names(own, kin, objects)
        if has_prefix:
            kept = docker_claims.kept_labels(own, kin, objects)
        elif not docker_claims.has_used(own, objects):
            kept = None
    record = registry.use_docker(record, settings.engine, kept, needs_prefix=has_prefix)
    settled = _with_names(settings, registry, record)
    is_told = has_prefix and (is_new or settled.owner != settings.owner)
    return SettledNames(settled, _notice(record) if is_told else "")


def _with_names(settings: DockerSettings, registry: CopyRegistry, record: CopyRecord) -> DockerSettings:
    others = (each for each in registry.records if each.path != record.path)
    return settings._replace(
        owner=registry.docker_owner(record),
        kept=record.docker_kept or (),
        kept_by_others=tuple(label for each in others for label in each.docker_kept or ()),
    )


def _notice(record: CopyRecord) -> str:
    pairs = (label.partition("=") for label in record.docker_kept or ())
    start = "which start empty; those that it may have shared before stay with the main folder"
    if source := ledger.read(str(record.path)).source:
        start = f"which start with the data of {source.name}"
    if projects := [value for key, _, value in pairs if key == PROJECT_LABEL]:
        start = f"and keeps those of its Compose project {', '.join(projects)}"
    option = f" --as {record.as_name}" if record.as_name else ""
    return (
        f"{record.name} has its own Docker containers and volumes, {start}. To let `docker` in a plain terminal act "
        f'on this copy, run `eval "$(appswitch app env{option})"` there'
    )


def _root_of(folder: Path) -> Path:
    """Return the top of a folder's checkout. All releases behind a `current` link have the same."""
    folder = folder if releases.link_in(folder) else releases.find_link(folder) or folder
    return folder if releases.link_in(folder) else releases.real(checkouts.around(folder).root)


def _plain_object(kind: str, row: Document, own_root: str) -> PlainObject | None:
    labels = labels_of(row)
    if (owner := labels.get(OWNER_LABEL, "")) and not names.is_main(owner):
        return None
    project = labels.get(PROJECT_LABEL, "")
    if kind == VOLUMES:
        created = datetime.fromisoformat(row["CreatedAt"]).timestamp() if row.get("CreatedAt") else float("inf")
        return PlainObject(project, owner, is_volume=True, created=created)
    root = ""
    if usage.is_from_checkout(row, own_root):
        root = own_root
    elif os.path.isdir(folder := labels.get(FOLDER_LABEL, "")):
        root = str(_root_of(Path(folder)))
    return PlainObject(project, owner, root, labels.get(_SERVICE_LABEL, ""))


def _describe(registry: CopyRegistry, root: Path, own: CopyRecord) -> DockerFolder:
    recorded = (each for each in registry.records if names.is_main(each.docker_owner))
    owners = {each.docker_owner for each in recorded if _recorded_root(each, root) == root}
    return docker_folders.describe(root, own.subfolder, owners)


def _recorded_root(record: CopyRecord, own_root: Path) -> Path | None:
    """Return the top of a record's checkout. An earlier release of the folder at `own_root` counts as that."""
    if record.file and releases.release_of(Path(record.folder_path), own_root):
        return own_root
    if record.checkout:
        return Path(record.checkout.root)
    return _root_of(Path(record.folder_path)) if record.file else None


def _kin(
    registry: CopyRegistry, record: CopyRecord, own: DockerFolder, objects: list[PlainObject]
) -> list[DockerFolder]:
    """Return the repository's other worktrees, and the clones that the records, the labels or the remotes name."""
    root = Path(own.root)
    worktrees = set(git_layout.checkout_roots(root)[1:])
    known = {
        *(_recorded_root(each, root) for each in registry.records if each.docker_owner and not each.is_confined),
        *(Path(each.root) for each in objects if each.root),
        *(Path(path) for path in docker_folders.remotes(root) if os.path.isdir(f"{path}/.git") and path[0] == "/"),
    }
    candidates = [each for each in known - worktrees - {root} if each and each.is_dir()]
    own_marks = docker_folders.marks(root) if candidates else set()
    clones = [each for each in candidates if own_marks & docker_folders.marks(each)]
    return [_describe(registry, each, record) for each in sorted({*worktrees, *clones}) if each.is_dir()]
