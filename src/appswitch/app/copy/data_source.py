"""Chooses the copy whose volumes a copy's new ones start with: its *source* (`features/docker/seeding/`).

A copy gets one by `up --data-from`, or from the repository's settings while its worktree is new, and then keeps it.
A source's *key* is the ID of its record, which survives a move, or MAIN_FOLDER, which may have no record.
The functions raise SwitchError.
"""

import os
from pathlib import Path

from appswitch.app.copy.discovery import UserCopies
from appswitch.app.copy.locate import Copy
from appswitch.app.copy.placement import CopyPlacement
from appswitch.app.file import git_layout, loader
from appswitch.app.plan import Plan
from appswitch.app.store import checkouts, docker_folders, docker_owners, docker_status, records
from appswitch.app.store.records import CopyRecord
from appswitch.app.store.settings import RepositorySettings, RepositoryValues
from appswitch.control.errors import SwitchError
from appswitch.features.docker.seeding import ledger
from appswitch.features.docker.seeding.ledger import DataSource, VolumeLedger
from appswitch.features.docker.settings import DockerSettings
from appswitch.util.text.diagnostics import print_stderr

MAIN_FOLDER = "main"


def check_choice(copy: Copy, plan: Plan) -> None:
    """Refuse an option that cannot apply, before anything is changed."""
    if not copy.choices.data_from:
        return
    if plan.sandbox:
        raise SwitchError("a sandbox has no Docker, so it cannot have --data-from: leave one of them out")
    _key_of_name(copy, plan, copy.choices.data_from)


def assign(copy: Copy, plan: Plan, placement: CopyPlacement, settings: DockerSettings | None) -> None:
    """Give a copy with these settings, or without its own Docker, the source that it is to have, and say so."""
    record, given = placement.record, copy.choices.data_from
    if not (record.as_name or checkouts.around(copy.file.parent).is_worktree):
        return
    if given:
        _check_possible(copy, placement, settings)
    if settings is None or not settings.record:  # a runner of the previous release names none
        return
    current = ledger.read(settings.record).source
    if given is not None:
        key = given and _key_of_name(copy, plan, given)
    elif current:
        key = current.key
    else:
        key = _remembered(copy) if record.needs_setup and not record.as_name else ""
    is_new = key != (current.key if current else "")
    if key == record.id:  # this makes it the source of new worktrees
        return
    if (found := _record_of_key(copy, plan, key)) is None and key:
        if not is_new:
            return
        raise SwitchError(
            "the copy whose data new worktrees start with is gone: give --data-from another copy's name, or none"
        )
    source = found and _describe(copy.copies, key, found, settings)

    def changed(state: VolumeLedger) -> VolumeLedger:
        return state._replace(source=source, seeded=() if is_new else state.seeded)

    ledger.update(settings.record, changed)
    if source and is_new and record.docker_owner:  # any other copy is told when it first uses Docker
        print_stderr(f"each new Docker volume of {copy.name} starts with the data of {source.name}; none is replaced")


def remember(copy: Copy, plan: Plan) -> None:
    """Remember the option of `up` for the new worktrees of the repository."""
    if (given := copy.choices.data_from) is None:
        return
    store(copy.copies.settings_of(copy.file.parent), given and _key_of_name(copy, plan, given))
    if given:
        print_stderr(f"new worktrees start with the data of {given} (remembered until `--data-from none`)")


def store(settings: RepositorySettings, key: str) -> None:
    """Replace the source of a folder's new worktrees, or for "" forget it."""

    def changed(values: RepositoryValues) -> RepositoryValues:
        sources = {**values.data_sources, settings.subfolder: key}
        return values._replace(data_sources={folder: each for folder, each in sources.items() if each})

    settings.update(changed)


def shown(copies: UserCopies, key: str) -> str:
    if key == MAIN_FOLDER:
        return "the main folder"
    return next((each.name for each in copies.registry.records if each.id == key), "a copy that is gone")


def _check_possible(copy: Copy, placement: CopyPlacement, settings: DockerSettings | None) -> None:
    if settings is None or settings.refusal:
        raise SwitchError(
            f"{copy.name} does not have its own Docker volumes, so it cannot have --data-from: add --docker, which "
            "turns them on or says what prevents them"
        )
    status = docker_status.read(placement.state) if placement.state.has_runner() else None
    if status and not status.settings.record:
        raise SwitchError(
            f"an earlier release runs {copy.name}, and ignores --data-from: run `appswitch app down` first"
        )


def _remembered(copy: Copy) -> str:
    settings = copy.copies.settings_of(copy.file.parent)
    return settings.read().data_sources.get(settings.subfolder, "")


def _key_of_name(copy: Copy, plan: Plan, name: str) -> str:
    """Return the key of the repository's copy that has this name."""
    main, repository = _main_record(copy, plan), str(git_layout.repository(copy.file.parent))
    if main and name == main.name:
        return MAIN_FOLDER
    related = [each for each in copy.copies.registry.records if each.repository == repository and each.name]
    # The record of a removed worktree stays until `app prune`, and a new worktree may have taken its name.
    named = [each for each in related if each.name == name]
    named = [each for each in named if each in copy.copies.registry.of_folder(Path(each.folder_path))] or named
    if len(named) == 1:
        return named[0].id
    if named:
        raise SwitchError(f"--data-from: several copies were called {name}: run `appswitch app prune --docker` first")
    known = ", ".join(sorted({each.name for each in (*related, main) if each}))
    raise SwitchError(f"--data-from: this repository has no copy called {name[:80]!r}: choose among {known or 'none'}")


def _record_of_key(copy: Copy, plan: Plan, key: str) -> CopyRecord | None:
    if key == MAIN_FOLDER:
        return _main_record(copy, plan)
    found = next((each for each in copy.copies.registry.records if each.id == key), None)
    return found if found and (found.docker_owner or os.path.isdir(found.folder_path)) else None


def _main_record(copy: Copy, plan: Plan) -> CopyRecord | None:
    """Return the record of the main folder's copy, or a draft if that has never been started."""
    folder = copy.file.parent
    if (checkout := checkouts.around(folder)).is_worktree:
        if checkout.common_dir is None or (root := git_layout.main_folder(checkout.common_dir)) is None:
            return None
        folder = root / folder.relative_to(checkout.root)
    known = [each for each in copy.copies.registry.of_folder(folder) if not each.as_name]
    if known:
        return max(known, key=lambda each: (bool(each.docker_owner), not each.variant))
    name = plan.application or loader.checkout(folder).name
    return records.new(copy.copies.homes[0])._replace(name=name, file=str(folder / copy.file.name))


def _describe(copies: UserCopies, key: str, record: CopyRecord, own: DockerSettings) -> DataSource:
    settings = docker_owners.presumed(copies.registry, record, "", own.engine)
    root = Path(settings.root)
    projects = docker_folders.projects(root, str(Path(record.folder_path).relative_to(root, walk_up=True)))
    settings = settings._replace(
        projects=tuple(sorted(projects)), record=settings.record if record.docker_owner else ""
    )
    folder_projects = map(docker_folders.as_project, (root.name, Path(own.root).name))
    return DataSource(key, record.name, settings, *folder_projects)
