"""Lets `appswitch app` act on the copy in which it runs, as in a shell that `app run` has started without a sandbox.

Such a command is in a program's namespaces, so it can start no runner and no switch, and only asks the runner that is
up. Its own variables have those that the application's files had when `app run` began, so it replaces them with the
ones that the runner has last received from outside.
"""

import os
from contextlib import closing
from pathlib import Path

from appswitch.app.copy.discovery import Copy
from appswitch.app.file import releases
from appswitch.app.session import Session
from appswitch.cli.commands.app import copy as app_copy
from appswitch.cli.commands.app import inside, sandbox
from appswitch.cli.main import print_stderr
from appswitch.cli.parsing.options import Values
from appswitch.control.errors import SwitchError
from appswitch.launch import confine

#: These subcommands mean the caller's copy in any folder.
_ALWAYS_OWN = ("ps", "logs", "restart", "up", "run")
#: These mean it unless the current folder has another application.
_OWN_BY_DEFAULT = ("down", "attach", "focus", "browse")


def prepare(name: str, values: Values, args: list[str]) -> None:
    """If the subcommand `name` runs in a copy and names no other, direct it to that copy. Raises SwitchError.

    `app run` then becomes its command.
    """
    names_other = values.flag("--all") or (name == "focus" and args)
    if name not in (*_ALWAYS_OWN, *_OWN_BY_DEFAULT) or names_other or (own := app_copy.enclosing(values)) is None:
        return
    copy, record = own
    if app_copy.chosen_name(values) not in (None, record.name):
        return
    if _is_in_other_application(values, Path(record.file)):
        if values.flag("--file") or name in _OWN_BY_DEFAULT:
            return
        if name == "up":  # the user probably means to start that folder's
            raise SwitchError(
                f"this command runs in {record.name}, so it cannot start this folder's application: run it outside, or "
                f"in {os.path.dirname(record.file)}"
            )
        print_stderr(f"this command runs in {record.name}, so it acts on that copy, and not on this folder's")
    if name == "run":
        inside.become_command(values, args)
    if name in ("up", "restart"):
        for option in (each.name for each in sandbox.OPTIONS if values.flag(each.name)):
            raise SwitchError(f"this command runs in {record.name}, so it cannot take {option}: run it outside")
        confine.replace_environment(_outside_variables(own))
    values.put("--run-dir", copy.run_dir.path)
    values.put("--file", record.file)
    values.put("--as", record.name)


def _is_in_other_application(values: Values, own_file: Path) -> bool:
    """Return whether --file or the current folder leads to another application than the caller's."""
    try:
        file = app_copy.find_file(values)
    except SwitchError:  # the current folder was removed
        file = None
    given = values.one("--file")
    if file is None:
        return given is not None
    is_same_folder = releases.real(file.parent) == releases.real(own_file.parent)
    return not is_same_folder or (given is not None and not os.path.isdir(given) and file.name != own_file.name)


def _outside_variables(own: Copy) -> dict[str, str]:
    """Return the variables of the command that has last started the copy's parts. Raises SwitchError."""
    copy, record = own
    if (sock := copy.connect()) is None:
        raise SwitchError(
            f"{record.name} is down, and cannot be started again from inside: run `appswitch app up` outside"
        )
    with closing(Session(copy, sock, lambda *_: None)) as session:
        variables: dict[str, str] = session.ask("variables")
        return variables
