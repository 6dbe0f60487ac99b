"""`appswitch home`: lists the lasting homes of the user's sandboxes, and removes those of folders that are gone."""

import os

from appswitch.cli.main import print_status
from appswitch.cli.output.formatting import printable, report
from appswitch.cli.parsing.options import OUTPUT, Option, Values
from appswitch.cli.parsing.subcommands import ParentCommand, Subcommand
from appswitch.cli.profiles import files
from appswitch.control.errors import SwitchError
from appswitch.features.sandbox.launch import project_homes
from appswitch.features.sandbox.launch.project_homes import ProjectHomes
from appswitch.linux import folder_use
from appswitch.model.sandbox.home_records import HomeRecord

_IN_USE, _GONE, _IDLE = "in use", "gone", "idle"
_FORCE = Option("--force", "", "remove them, instead of only listing them")


def _own_homes() -> ProjectHomes:
    """Return the user's homes. Raises SwitchError for another user's, as root may find them after sudo."""
    folder = files.user_folders().homes
    if os.path.isdir(folder) and os.stat(folder).st_uid != os.geteuid():
        raise SwitchError(f"the homes in {folder} belong to another user: run this command as that user")
    return ProjectHomes(folder)


def _state(homes: ProjectHomes, record: HomeRecord) -> str:
    if folder_use.is_marked(homes.path_of(record)):
        return _IN_USE
    return _GONE if project_homes.is_gone(record) else _IDLE


def _list(values: Values, _: list[str]) -> int:
    homes = _own_homes()
    records = sorted(homes.records(), key=lambda record: (record.folder, record.profile))
    rows = [(each.folder, each.profile or None, _state(homes, each), homes.path_of(each)) for each in records]
    document = [dict(zip(("folder", "profile", "state", "home"), row, strict=True)) for row in rows]
    return report(values, document, ("FOLDER", "PROFILE", "STATE", "HOME"), rows)


def _prune(values: Values, _: list[str]) -> int:
    homes = _own_homes()
    if not (gone := [record for record in homes.records() if _state(homes, record) == _GONE]):
        return print_status("No home belongs to a folder that is gone.")
    if not values.flag(_FORCE.name):
        for record in gone:
            print_status(printable(f"Would remove {homes.path_of(record)}, the home of {record.folder}."))
        return print_status(
            "If you have only moved a folder, start its sandbox once at the new place. Then add --force."
        )
    for record in gone:
        try:
            homes.remove(record)
        except OSError as error:
            raise SwitchError(f"cannot remove {homes.path_of(record)} ({error.strerror}): remove it yourself") from None
        print_status(printable(f"Removed {homes.path_of(record)}, the home of {record.folder}."))
    return 0


_LIST = Subcommand(
    "list",
    "",
    "list the homes, each with its project's folder",
    _list,
    "List the homes that AppSwitch keeps for your sandboxes, each with the folder in which it was last used.",
    (OUTPUT,),
    details="""
JSON: [{folder, profile (or null), state (in use, idle or gone), home}].""",
)
_PRUNE = Subcommand(
    "prune",
    "",
    "remove the homes of folders that are gone",
    _prune,
    "Remove the homes whose folders are no longer where their sandboxes last ran, with all files and logins in them.",
    (_FORCE,),
    details="""
A folder that you have moved, or whose disk is not mounted, looks gone too. So without --force, nothing is removed.""",
    examples=("--force",),
)
COMMAND = ParentCommand("home", "List or prune the lasting homes of your sandboxes.", (_LIST, _PRUNE), default="list")
