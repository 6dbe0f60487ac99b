"""Prepares a linked worktree that has never been started: `up` copies its ignored files, and runs its setup command.

A copy's record says that this is due, from when it is made until the setup has succeeded.
"""

from collections.abc import Sequence
from pathlib import Path

from appswitch.app.copy import included_files
from appswitch.app.copy.locate import Copy
from appswitch.app.file import git_layout, releases
from appswitch.app.file.document import format_names
from appswitch.app.plan import Plan
from appswitch.app.store import checkouts
from appswitch.app.store.settings import RepositorySettings, RepositoryValues
from appswitch.util.text.diagnostics import print_stderr, warn


def is_due(copy: Copy) -> bool:
    """Return whether a copy's folder is in a worktree that is not prepared yet."""
    if not checkouts.around(copy.file.parent).is_worktree:
        return False
    if records := copy.copies.registry.of_folder(copy.file.parent):
        return all(record.needs_setup for record in records)
    return not any(copy.copies.is_in_folder(run, copy.file.parent) for run in copy.copies.runs)  # 0.9.0 has no records


def finish(copy: Copy) -> None:
    """Store that a folder is prepared. Raises SwitchError."""
    for record in copy.copies.registry.of_folder(copy.file.parent):
        copy.copies.registry.mark_prepared(record)


def copy_files(copy: Copy) -> None:
    """Copy the files that the main folder lists, and say so. Raises SwitchError."""
    checkout = checkouts.around(copy.file.parent)
    if checkout.common_dir is None or (main_folder := git_layout.main_folder(checkout.common_dir)) is None:
        return
    if not (main_folder / included_files.FILE_NAME).is_file():
        return
    if copy.confiner.is_confined or copy.copies.confinements.confined_folder(main_folder):
        reason = "it is confined" if copy.confiner.is_confined else "the main folder's sandbox may have written them"
        print_stderr(f"{copy.name} gets none of the files in {included_files.FILE_NAME}, because {reason}")
        return
    worktree = releases.real(checkout.root)
    if copied := included_files.copy(main_folder, worktree, included_files.listed(main_folder)):
        print_stderr(f"copied from {main_folder}: {_summary(copied)}")
    if naming := included_files.naming_folder(worktree, copied, main_folder):
        subject = f"{_summary(naming)} {'name' if naming[1:] else 'names'} {main_folder}"
        warn(f"{subject}, so this copy may use the main folder's files: make those paths relative")


def remember(copy: Copy) -> None:
    """Remember the option --setup for all worktrees. A sandbox could direct that to another repository."""
    if (given := copy.choices.setup) is None:
        return
    if copy.confiner.is_confined:
        warn("--setup is not remembered in a confined folder: give it in another, or write `setup` into app.toml")
        return
    store_setup(copy.copies.settings_of(copy.file.parent), given)


def setup_command(copy: Copy, plan: Plan) -> str:
    """Return the line of the option, or else the remembered one, or else that of the file. It may be ""."""
    if copy.choices.setup is not None:
        return copy.choices.setup or plan.setup
    settings = copy.copies.settings_of(copy.file.parent)
    return settings.read().setups.get(settings.subfolder) or plan.setup


def store_setup(settings: RepositorySettings, line: str) -> None:
    """Replace the setup command of a folder in all worktrees, or for "" forget it. Raises SwitchError."""

    def changed(values: RepositoryValues) -> RepositoryValues:
        setups = {**values.setups, settings.subfolder: line}
        return values._replace(setups={folder: each for folder, each in setups.items() if each})

    settings.update(changed)


def _summary(paths: Sequence[str]) -> str:
    """Name the files, or their top folders if they are many."""
    if len(paths) <= 8:
        return ", ".join(paths)
    tops = (f"{parts[0]}/" if (parts := Path(path).parts)[1:] else path for path in paths)
    return f"{len(paths):,} files ({format_names(tops)})"
