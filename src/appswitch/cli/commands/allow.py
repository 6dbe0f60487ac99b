"""`appswitch allow`: shows or changes the allow list of a running program."""

import json
import os
from collections.abc import Sequence

from appswitch.cli.ask import ask, connect_switch
from appswitch.cli.main import print_result, print_status, print_stderr, warn
from appswitch.cli.output.formatting import Row, printable
from appswitch.cli.parsing.options import OUTPUT, RUN_DIR, Command, Option, UsageError, Values
from appswitch.control import sandbox_socket
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ChangeAllowLists, GetAllowLists
from appswitch.launch import allow_list_file
from appswitch.model.apps import app_tags
from appswitch.model.options import allow_list, allow_list_changes
lazy from appswitch.app.copy.discovery import UserCopies
lazy from appswitch.app.sandbox import list_changes
lazy from appswitch.cli.profiles import lasting_change

_REMOVE = Option("--remove", "", "remove the destinations from the list instead")
_JSON = Option("--json", "", "the same as --output json")
#: The maximum number of entries that a message names.
_MAX_NAMED = 5


def main(values: Values) -> int:
    target = values.args[0] if values.args else None
    destinations = values.args[1:]
    as_json = values.flag(_JSON.name) or values.one(OUTPUT.name) == "json"
    is_removal = values.flag(_REMOVE.name)
    if target is None or not destinations:
        if is_removal:
            raise UsageError("--remove takes a PROGRAM and the destinations to remove")
        rows = ask(values, GetAllowLists(target=target))
        return print_result(json.dumps(rows, indent=2) if as_json else _as_file(rows))
    if sandbox_socket.is_inside(os.environ):  # the switch would refuse it too
        raise SwitchError("a sandboxed program cannot change an allow list: run this command outside the sandbox")
    try:
        entries = allow_list_file.expand(destinations)
    except ValueError as error:
        raise SwitchError(f"an allow list {error}") from None
    result = ask(values, ChangeAllowLists(target=target, entries=[entries], remove=is_removal))
    rows = [row for row in ask(values, GetAllowLists()) if row["id"] in result["programs"]]
    if any(row["part"] for row in rows):
        _tell_runners(values, target, rows, entries)
    print_status(json.dumps(rows, indent=2) if as_json else _summary(target, entries, is_removal, result["changed"]))
    for path, uid in _profiles(values, result):
        _show_lasting_change(path, uid, entries, is_removal=is_removal, as_json=as_json)
    for warning in result["warnings"]:
        warn(warning)
    return _check_removed(rows, entries) if is_removal else 0


def _profiles(values: Values, result: Row) -> list[tuple[str, int | None]]:
    """Return the path of each changed program's profile, with the user who has named it, or None if that is unknown."""
    if not (paths := result.get("profiles")):
        return []
    with connect_switch(values) as connection:
        if connection.uid != 0:  # a user's switch can claim anything
            return [(path, connection.uid) for path in paths]
    return list(zip(paths, result["profile_users"], strict=True))


def _show_lasting_change(profile_path: str, uid: int | None, entries: str, *, is_removal: bool, as_json: bool) -> None:

    for line in lasting_change.advice(profile_path, uid, entries, is_removal=is_removal).splitlines():
        (print_stderr if as_json else print_status)(line)


def _tell_runners(values: Values, target: str, rows: Sequence[Row], entries: str) -> None:

    targets = {target.lower(), *(app_tags.row_label(row) for row in rows if row["part"])}
    list_changes.tell_runners(UserCopies(values.one("--run-dir")), targets, entries, remove=values.flag(_REMOVE.name))


def _as_file(rows: Sequence[Row]) -> str:
    """Return the lists in the format of `--egress-allow @FILE`, each below a comment that names its program."""
    blocks = []
    for row in rows:
        name = app_tags.row_label(row)
        title = printable(f"# Program {row['id']} ({name})" if name else f"# Program {row['id']}")
        if row["entries"] is None:
            blocks.append(f"{title} has no allow list.")
        else:
            note = " only records what this list lacks" if row["audit"] else " may reach"
            blocks.append("\n".join([f"{title}{note}:", *(row["entries"] or [allow_list.NONE])]))
    return "\n\n".join(blocks) or "# No program has an allow list."


def _summary(target: str, entries: str, is_removal: bool, is_changed: bool) -> str:
    named = _name_some(allow_list.entries_of(entries))
    owner = f"the allow list of {printable(target)}"
    if not is_changed:
        return f"Nothing has changed: {owner} {'has no entry for' if is_removal else 'already has'} {named}."
    if is_removal:
        return f"Removed {named} from {owner}. Open TCP connections stay open."
    return f"Added {named} to {owner}."


def _check_removed(rows: Sequence[Row], entries: str) -> int:
    """Return the exit code of a removal, which fails if other entries allow the same."""
    for current in {" ".join(row["entries"]) or allow_list.NONE for row in rows}:
        if left := allow_list_changes.still_allowed(current, entries):
            return print_stderr(f"a wildcard or a range in the list still allows {_name_some(left)}: remove it too", 1)
    return 0


def _name_some(entries: Sequence[str]) -> str:
    return f"{len(entries):,} entries" if len(entries) > _MAX_NAMED else " ".join(entries) or allow_list.NONE


COMMAND = Command(
    "allow",
    "[OPTIONS] [PROGRAM [DEST[:PORTS]|@FILE ...]]",
    "Show or change the allow list of a running program. A change is enforced when the command returns.",
    (_REMOVE, OUTPUT, _JSON, RUN_DIR),
    main,
    """
PROGRAM is an ID from `appswitch ps`, or a name, part or virtual IP, which means all such programs on this host that
have a list. DEST is as for `run --egress-allow`. Without a DEST, the list is printed in the format of @FILE. Without
a PROGRAM, all lists are; inside a sandbox, only its own.

A change lasts until the program exits. If the program has a profile, the line that would save the change is printed.
Only the program's owner, root and the switch's user may make a change, and never from inside a sandbox or a program
with a list. A program that started without a list cannot get one.

--remove example.com removes that entry, and example.com:22 only that port. UDP conversations that the list no longer
allows end, and open TCP connections stay. The exit code is 1 if a wildcard or a range still allows the destination.

JSON: [{id, name, part, entries: [text] (null without a list), audit}].""",
    takes_args=True,
)
