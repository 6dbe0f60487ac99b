"""Lets `appswitch app` act on the copy in which it runs, as in a shell that `app run` has started without a sandbox.

Such a command is in a program's namespaces, so it can start no runner and no switch, and only asks the runner that is
up. Its own variables have those that the application's files had when `app run` began, so it replaces them with the
ones that the runner has last received from outside.
"""

import os
from contextlib import closing
from pathlib import Path

from appswitch.app.copy.discovery import Run
from appswitch.app.copy.locate import Locator
from appswitch.app.file import releases
from appswitch.app.session import Session
from appswitch.cli.commands.app import arguments, inside
from appswitch.cli.main import print_stderr
from appswitch.cli.parsing.options import Values
from appswitch.control.errors import SwitchError
from appswitch.launch import confine

#: These subcommands mean the caller's copy in any folder.
_ALWAYS_OWN = ("ps", "logs", "restart", "up", "run")
#: These mean it unless the current folder has another application.
_OWN_BY_DEFAULT = ("down", "attach", "focus", "browse", "config", "env")


def prepare(name: str, values: Values, args: list[str]) -> None:
    """If the subcommand `name` runs in a copy and names no other, direct it to that copy. Raises SwitchError.

    `app run` then becomes its command.
    """
    names_other = values.flag("--all") or (name == "focus" and args)
    if name not in (*_ALWAYS_OWN, *_OWN_BY_DEFAULT) or names_other or not confine.is_nested():
        return
    locator = Locator(arguments.parse_selection(values))
    if (own := locator.copies.enclosing()) is None or locator.choices.name not in (None, own.name):
        return
    if _is_in_other_application(locator, own.file):
        if values.flag("--file") or name in _OWN_BY_DEFAULT:
            return
        if name == "up":  # the user probably means to start that folder's
            raise SwitchError(
                f"this command runs in {own.name}, so it cannot start this folder's application: run it outside, or "
                f"in {own.file.parent}"
            )
        print_stderr(f"this command runs in {own.name}, so it acts on that copy, and not on this folder's")
    if name == "run":
        inside.become_command(values, args)
    if name in ("up", "restart"):
        for option in (each.name for each in arguments.SANDBOX_OPTIONS if values.flag(each.name)):
            raise SwitchError(f"this command runs in {own.name}, so it cannot take {option}: run it outside")
        confine.replace_environment(_outside_variables(own))
    values.put("--run-dir", own.run_dir.path)
    values.put("--file", own.status.file)
    values.put("--as", own.name)


def _is_in_other_application(locator: Locator, own_file: Path) -> bool:
    """Return whether --file or the current folder leads to another application than the caller's."""
    try:
        file = locator.find_file()
    except SwitchError:  # the current folder was removed
        file = None
    given = locator.choices.path
    if file is None:
        return given is not None
    is_same_folder = releases.real(file.parent) == releases.real(own_file.parent)
    return not is_same_folder or (given is not None and not os.path.isdir(given) and file.name != own_file.name)


def _outside_variables(own: Run) -> dict[str, str]:
    """Return the variables of the command that has last started the copy's parts. Raises SwitchError."""
    if (sock := own.state.connect()) is None:
        raise SwitchError(
            f"{own.name} is down, and cannot be started again from inside: run `appswitch app up` outside"
        )
    with closing(Session(own.state, sock, lambda *_: None)) as session:
        variables: dict[str, str] = session.ask("variables")
        return variables
