"""`appswitch app ps`, `logs`, `restart`, `up` and `run` inside a sandbox, where they act on that application alone.

They read none of the application's files, so `restart` and `up` apply no edit of those. `up` is a restart of the
instances that are down, so it needs no further right and no new runner.
"""

import os
import socket
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from typing import NoReturn

from appswitch.app import plan, status
from appswitch.app.copy import deploy
from appswitch.app.copy.apply import wait_or_interrupt
from appswitch.app.copy.deploy import DeployOptions
from appswitch.app.logs import LogLine
from appswitch.app.output import Printer
from appswitch.app.session import Session
from appswitch.cli.commands.app import arguments, view
from appswitch.cli.main import print_status, print_stderr
from appswitch.cli.parsing.options import Values
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ConnectToRunner
from appswitch.launch import confine, execution

#: These options would choose another copy, or change its plan.
_REFUSED_OPTIONS = ("--all", "--as", "--file", "--env-file", "--run-dir")
#: These options of `up` only say how to wait. Any other is refused, including those of future versions.
_OPTIONS_OF_UP = ("--detach", "--timeout")
_DOWN_STATES = (status.STOPPED, status.FAILED, status.EXITED, status.BLOCKED, status.RESTARTING)


def run(name: str, values: Values, args: list[str]) -> int:
    """Run the subcommand `name`. Raises SwitchError if it cannot work in a sandbox."""
    if name not in _SUBCOMMANDS:
        raise SwitchError(
            f"`appswitch app {name}` does not work inside a sandbox: run it outside. Here, `app ps`, `logs`, "
            "`restart`, `up` and `run` work for this program's own application"
        )
    for option in filter(values.flag, _REFUSED_OPTIONS):
        raise SwitchError(f"inside a sandbox, `appswitch app {name}` acts on its own application: leave {option} out")
    return _SUBCOMMANDS[name](values, args)


def _ps(values: Values, _: list[str]) -> int:
    with closing(_open_session()) as session:
        rows = session.ask("ps", if_spread=view.wants_other_hosts(values), all_hosts=values.flag("--all-hosts"))
        return view.report_parts(values, rows, view.COLUMNS)


def _logs(values: Values, args: list[str]) -> int:
    tail = view.tail_option(values)
    with closing(_open_session()) as session:
        keys = _select(session, args)
        printer = Printer((row.name for row in session.rows if row.key in keys), 1)

        def stored(until: float) -> Iterator[LogLine]:
            lines = session.ask("logs", keys=keys, tail=tail, until=until)
            while lines:
                yield from (LogLine(*line) for line in lines)
                lines = session.ask("more")

        if values.flag("--follow"):
            view.follow_logs(_open_session, printer, keys if args else None, stored)
        else:
            view.print_stored(printer, stored(time.time()))
    return 0


def _restart(values: Values, args: list[str]) -> int:
    options = arguments.deploy_options(values)
    with closing(_open_session()) as session:
        session.ask("watch")
        labels = {row.key: row.label for row in session.rows}
        keys, numbers = plan.select_instances(labels, {row.key: row.number for row in session.rows}, args)
        options = options._replace(numbers=numbers)
        names = [row.name for row in session.rows]
        running = {row.key for row in session.rows if row.state != status.STOPPED}
    if not args:
        keys = [key for key in keys if key in running] or keys
    return _deploy(names, keys, options, {"keys": keys, **options.request_fields()})


def _up(values: Values, args: list[str]) -> int:
    """Start those instances of the named parts, or of all, that were started from outside and are down now."""
    for option in (each for each in values.given() if each not in _OPTIONS_OF_UP):
        raise SwitchError(f"inside a sandbox, `appswitch app up` changes no settings: give {option} outside")
    options = arguments.deploy_options(values)
    with closing(_open_session()) as session:
        try:
            keys = _select(session, args)
        except SwitchError as error:
            if not session.rows:
                raise
            raise SwitchError(f"inside a sandbox, `up` takes no command and no new part, and {error}") from None
    keys = [*keys, *plan.needed({row.key: row.needs for row in session.rows}, keys)]
    numbers: dict[str, list[int]] = {}
    for row in session.rows:
        if row.key in keys and row.state in _DOWN_STATES:
            numbers.setdefault(row.key, []).append(row.number)
    print_stderr("inside a sandbox, `up` only starts the parts that are down, and reads no file again")
    request = {"keys": list(numbers), "numbers": numbers} if numbers else None
    return _deploy([row.name for row in session.rows], keys, options, request)


def _deploy(
    names: Sequence[str], keys: Sequence[str], options: DeployOptions, restart: Mapping[str, object] | None
) -> int:
    """Send the request to `restart`, if there is one, wait for the parts in `keys`, and return the exit code."""
    errors = Printer(names, 2)
    with closing(_open_session(lambda _, lines: errors.lines(lines))) as session:
        if restart is None:
            session.ask("watch")
        else:
            deploy.send_in_turn(session, lambda: session.ask("restart", **restart), options.timeout)
        if signum := wait_or_interrupt(session, keys, options):
            return 128 + signum
    rows = options.own_rows(session.rows, keys)
    for url in status.urls(rows):
        print_status(url)
    return int(deploy.print_problems(errors, rows, session.deploy, options.timeout))


def _run(values: Values, command: list[str]) -> int:
    if plan.APP_VARIABLE not in os.environ:
        _open_session().close()  # fails if the sandbox belongs to no application
    become_command(values, command)


def become_command(values: Values, command: list[str]) -> NoReturn:
    """Carry out `app run` for a caller that is in the copy already. Raises SwitchError."""
    for option in filter(values.flag, ("--env-file", "--host-ports")):
        raise SwitchError(f"this command runs in the copy already, so {option} cannot apply: run it outside")
    try:
        path = execution.find_program(command[0], os.environ)
        execution.exec_program(path, command, confine.inherited_environment())
    except execution.NotFound as error:
        raise SystemExit(print_stderr(str(error), execution.EXIT_NOT_FOUND)) from None
    except execution.NotExecutable as error:
        raise SystemExit(print_stderr(str(error), execution.EXIT_NOT_EXECUTABLE)) from None


def _open_session(on_lines: Callable[[str, list[LogLine]], None] = lambda *_: None) -> Session:
    with client.connect_restricted() as switch:
        sock = socket.socket(fileno=switch.request_descriptor(ConnectToRunner()))
    sock.setblocking(True)
    return Session(None, sock, on_lines)


def _select(session: Session, args: Sequence[str]) -> list[str]:
    """Return the keys of the parts that `args` name, among those that the runner has started."""
    session.ask("watch")
    return plan.select({row.key: row.label for row in session.rows}, args)


_SUBCOMMANDS = {"ps": _ps, "logs": _logs, "restart": _restart, "up": _up, "run": _run}
