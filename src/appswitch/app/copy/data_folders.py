"""Keeps a singleton from starting in another folder than the one that has its data, as after a new release."""

import os
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path

from appswitch.app.copy.discovery import Run
from appswitch.app.file import releases
from appswitch.app.plan import Part, Plan
from appswitch.app.store import checkouts, registry
from appswitch.app.store.records import DataFolder
from appswitch.control.errors import SwitchError

#: The value of `dir` with which a singleton follows the releases, because its data is elsewhere.
_FOLLOWS_RELEASE = "."
_ADVICE = (
    "stop it with `appswitch app down {key}`, move its data to a folder that stays, and name that as its `dir`. If it "
    'keeps no data in its folder, set dir = "." instead'
)


def planned(plan: Plan, keys: Iterable[str]) -> dict[str, DataFolder]:
    """Return the folders in which those of these parts start that are singletons."""
    parts = (plan.parts[key] for key in keys if plan.parts[key].is_singleton)
    known = ((part, registry.identity_of(Path(part.folder))) for part in parts)
    return {part.key: DataFolder(part.dir, part.folder, identity) for part, identity in known if identity}


def last_used(plan: Plan, run: Run | None) -> dict[str, DataFolder]:
    """Return where a run has started the plan's singletons. If that is not stored, their processes may tell."""
    found: dict[str, DataFolder] = {}
    for row in run.status.parts if run and run.is_live() else ():
        if row.pid and (part := plan.parts.get(row.key)) and part.is_singleton:
            with suppress(OSError):
                found |= _in_release(plan, part, Path(os.readlink(f"/proc/{row.pid}/cwd")))
    return found | {key: each for key, each in (run.origin.singletons if run else {}).items() if key in plan.parts}


def check(plan: Plan, starting: Iterable[str], last: dict[str, DataFolder], running: Collection[str]) -> None:
    """Raise SwitchError if one of these parts would leave its data behind.

    Once a part is stopped, a new `dir` is taken to mean that the user has moved the data.
    """
    for part in (plan.parts[key] for key in starting if key in last):
        earlier = last[part.key]
        is_edited = part.key not in running and part.dir != earlier.dir
        if part.is_singleton and part.dir != _FOLLOWS_RELEASE and not is_edited and _is_left(earlier, part):
            raise SwitchError(
                f"nothing was changed, because the singleton {part.key} would start in {part.folder}, without the "
                f"files that it has written in {earlier.path}: {_ADVICE.format(key=part.key)}"
            )


def check_for_units(plan: Plan, keys: Iterable[str]) -> None:
    """Raise SwitchError for a singleton in a release's folder, because systemd would restart it in the next one."""
    if (link := releases.link_in(Path(plan.file).parent)) is None:
        return
    for part in (plan.parts[key] for key in keys):
        is_in_release = Path(part.folder).is_relative_to(releases.real(link))
        if part.is_singleton and part.dir != _FOLLOWS_RELEASE and is_in_release:
            raise SwitchError(
                f"the singleton {part.key} runs in a release's folder, so its unit would start in the next one without "
                'its files: name a folder outside the releases as its `dir`, or set dir = "." if it keeps no data there'
            )


def _is_left(earlier: DataFolder, part: Part) -> bool:
    """Return whether the earlier folder is still in its place, and is not the part's now."""
    try:
        is_there = checkouts.is_folder_at(earlier.path, earlier.identity)
        return is_there and not checkouts.is_folder_at(part.folder, earlier.identity)
    except OSError:
        return earlier.path != part.folder


def _in_release(plan: Plan, part: Part, working_folder: Path) -> dict[str, DataFolder]:
    """Return the part's folder in the release in which a process works, if the part runs in a release at all."""
    link = releases.link_in(Path(plan.file).parent)
    if link is None or not Path(part.folder).is_relative_to(current := releases.real(link)):
        return {}
    release = next((each for each in (working_folder, *working_folder.parents) if each.parent == current.parent), None)
    folder = release and release / Path(part.folder).relative_to(current)
    identity = folder and registry.identity_of(folder)
    return {part.key: DataFolder(part.dir, str(folder), identity)} if identity else {}
