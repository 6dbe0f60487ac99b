"""`appswitch app ps`, `logs` and `restart` inside a sandbox, where they ask the runner of that application alone.

They read none of the application's files, so `restart` applies no edit of those.

`app attach` is refused inside, because a debugger can run any code with its part's identity and allow list. The user
can attach to a confined copy from outside.

`restart` runs the parts with the commands and variables that the last `up` or `restart` from outside has read.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing

from appswitch.cli.commands.app import deploy, view
from appswitch.cli.commands.app.deploy import DeployOptions
from appswitch.cli.commands.app.output import Printer
from appswitch.cli.commands.app.request import wait_or_interrupt
from appswitch.cli.main import print_status
from appswitch.cli.parsing.options import Values
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ConnectToRunner
from appswitch.features.apps import plan, status
from appswitch.features.apps.logs import LogLine
from appswitch.features.apps.session import Session

#: These options would choose another copy, or change its plan.
_REFUSED_OPTIONS = ("--all", "--as", "--file", "--env-file", "--run-dir")


def run(name: str, values: Values, args: list[str]) -> int:
    """Run the subcommand `name`. Raises SwitchError if it cannot work in a sandbox."""
    if name not in _SUBCOMMANDS:
        raise SwitchError(
            f"`appswitch app {name}` does not work inside a sandbox: run it outside. Here, `app ps`, `logs` and "
            "`restart` work for this program's own application"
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
    options = DeployOptions.parse(values)
    with closing(_open_session()) as session:
        session.ask("watch")
        labels = {row.key: row.label for row in session.rows}
        keys, numbers = plan.select_instances(labels, {row.key: row.number for row in session.rows}, args)
        options = options._replace(numbers=numbers)
        if not session.can_roll:
            deploy.check_old_runner(session, options, keys)
        names = [row.name for row in session.rows]
        running = {row.key for row in session.rows if row.state != status.STOPPED}
    if not args:
        keys = [key for key in keys if key in running] or keys
    errors = Printer(names, 2)
    with closing(_open_session(lambda _, lines: errors.lines(lines))) as session:
        fields = options.request_fields()
        deploy.send_in_turn(session, lambda: session.ask("restart", keys=keys, **fields), options.timeout)
        if signum := wait_or_interrupt(session, keys, options):
            return 128 + signum
    rows = options.own_rows(session.rows, keys)
    for url in status.urls(rows):
        print_status(url)
    return int(deploy.print_problems(errors, rows, session.deploy, options.timeout))


def _open_session(on_lines: Callable[[str, list[LogLine]], None] = lambda *_: None) -> Session:
    with client.connect_restricted() as switch:
        sock = socket.socket(fileno=switch.request_descriptor(ConnectToRunner()))
    sock.setblocking(True)
    return Session(None, sock, on_lines)


def _select(session: Session, args: Sequence[str]) -> list[str]:
    """Return the keys of the parts that `args` name, among those that the runner has started."""
    session.ask("watch")
    return plan.select({row.key: row.label for row in session.rows}, args)


_SUBCOMMANDS = {"ps": _ps, "logs": _logs, "restart": _restart}
