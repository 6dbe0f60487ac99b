"""Removes what the copies whose folder is gone have left: logs, browser profiles, objects in Docker, and records."""

from pathlib import Path

from appswitch.app.browse import profiles
from appswitch.app.copy import discovery
from appswitch.app.copy.discovery import UserCopies
from appswitch.app.store import checkouts, state
from appswitch.app.store.checkouts import Fate
from appswitch.app.store.records import CopyRecord
from appswitch.features.docker import housekeeping
from appswitch.features.docker.names import OWNER_LABEL, Names, name_of
from appswitch.features.docker.settings import DockerError, Document
from appswitch.launch import confine
from appswitch.util.text.diagnostics import print_status, print_stderr, warn

_ADVICE = {
    Fate.REMOVED: "its worktree was removed, so `appswitch app prune --docker` removes them",
    Fate.FOLDER_GONE: "git still has its worktree, which may have moved: if not, run `git worktree prune` first",
    Fate.REPOSITORY_GONE: "its repository was moved or removed, so only Docker's own commands remove them",
}


def prune(copies: UserCopies, *, removes_docker: bool) -> int:
    """Do that, and return the exit code. Objects in Docker are only listed, unless the command `removes_docker`."""
    for run_dir, home in {(run.run_dir, run.state.home) for run in copies.runs}:
        state.prune(run_dir, home)
    records = copies.registry.records
    gone = [each for each in records if not each.file or discovery.is_folder_gone(Path(each.folder_path), each.folder)]
    exit_code = _prune_browsers(copies, {each.browser for each in records if each not in gone})
    in_use = {run.record.path for run in copies.live_runs() if run.record}
    for record in records:
        fate = checkouts.fate_of(record.checkout) if record.checkout else Fate.PRESENT
        is_needed = record.path in in_use or record not in gone
        if record.docker_owner:
            is_empty, code = _prune_docker(record, fate, removes_docker=removes_docker)
            is_needed, exit_code = not is_empty or record.path in in_use, max(exit_code, code)
        if not is_needed:
            copies.registry.remove(record)
    return exit_code


def _prune_browsers(copies: UserCopies, kept: set[str]) -> int:
    exit_code = 0
    for directory in profiles.all_dirs(copies.homes):
        name, folder, *_ = directory.record
        if directory.path.name in kept or not discovery.is_folder_gone(Path(folder), None):
            continue
        subject = f"the browser profile of {name} ({folder})"
        try:
            if directory.remove():
                print_status(f"removed {subject}")
            else:
                warn(f"{subject} is in use: close its windows, and run this again")
        except OSError as error:
            exit_code = print_stderr(f"cannot remove {subject}: {error.strerror} at {error.filename}", 1)
    return exit_code


def _prune_docker(record: CopyRecord, fate: Fate, *, removes_docker: bool) -> tuple[bool, int]:
    """List or remove a copy's objects. Return whether it is known to need none any more, and the exit code."""
    if record.checkout is None or fate is Fate.PRESENT:
        return False, 0
    subject, is_empty, exit_code = f"{record.name} ({record.checkout.root})", fate is Fate.REMOVED, 0
    if confine.is_nested():  # the caller's own copy would answer for the engine
        problem = f"what {subject} has left in Docker cannot be seen from inside a copy: run this command outside"
        return False, print_stderr(problem, int(removes_docker))
    for engine in record.docker_engines:
        try:
            objects = housekeeping.objects_of(engine, Names(record.docker_owner, record.docker_kept or ()))
            if objects and fate is Fate.REMOVED and removes_docker:
                housekeeping.remove(engine, objects)
                print_status(f"removed from Docker what {subject} had: {_listed(record, objects)}")
            elif objects:
                is_empty, label = False, f"their label is {OWNER_LABEL}={record.docker_owner}"
                print_status(f"{subject} has left in Docker: {_listed(record, objects)}; {label}; {_ADVICE[fate]}")
        except (DockerError, OSError) as error:
            is_empty = False
            exit_code = print_stderr(f"what {subject} has left in Docker remains, because {error}", int(removes_docker))
    return is_empty, exit_code


def _listed(record: CopyRecord, objects: dict[str, list[Document]]) -> str:
    names = Names(record.docker_owner)
    return "; ".join(f"{kind} {', '.join(names.shown(name_of(row)) for row in rows)}" for kind, rows in objects.items())
