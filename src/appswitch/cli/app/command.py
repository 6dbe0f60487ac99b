"""`appswitch app`: declares the command, checks which options suit the subcommand, and dispatches to it.

A part is one entry of the application file. A copy is one running instance of that file.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import NamedTuple

from appswitch.cli.app import focus, inside, sandbox, start, stop, units, view
from appswitch.cli.app.output import OutputClosed
from appswitch.cli.main import print_stderr
from appswitch.cli.options import OUTPUT, RUN_DIR, Command, Option, UsageError, Values, suggestion
from appswitch.control import restricted
from appswitch.control.errors import SwitchError


class _Subcommand(NamedTuple):
    """A subcommand. It accepts `options`, --file, --as and the options that select the switch."""

    run: Callable[[Values, list[str]], int]
    options: tuple[str, ...]
    takes_args: bool = True
    failure_code: int = 1


_SANDBOX_OPTIONS = tuple(option.name for option in sandbox.OPTIONS)
_SUBCOMMANDS = {
    "up": _Subcommand(start.up, ("--env-file", "--detach", "--host-ports", "--only", "--timeout", *_SANDBOX_OPTIONS)),
    "down": _Subcommand(stop.down, ("--timeout",)),
    "restart": _Subcommand(start.restart, ("--env-file", "--timeout")),
    "logs": _Subcommand(view.show_logs, ("--follow", "--tail")),
    "ps": _Subcommand(view.ps, ("--all", "--output"), takes_args=False),
    "focus": _Subcommand(focus.focus, ("--no-forward", "--output")),
    "run": _Subcommand(start.run, ("--env-file", "--host-ports", "--timeout"), failure_code=125),
    "exec": _Subcommand(units.exec_part, ("--env-file", "--host-ports", "--instance", "--marker"), failure_code=125),
    "check": _Subcommand(view.check, ("--env-file", "--output"), takes_args=False),
    "export": _Subcommand(units.export, ("--env-file", "--only", "--to", "--user")),
}
_SYNONYMS = {"start": "up", "stop": "down", "status": "ps", "ls": "ps", "config": "check"}


def main(values: Values) -> int:
    name, *args = values.args or [""]
    if name not in _SUBCOMMANDS:
        hint = f" (did you mean {_SYNONYMS[name]}?)" if name in _SYNONYMS else suggestion(name, _SUBCOMMANDS)
        problem = f"unknown subcommand {name[:80]!r}{hint}" if name else "missing subcommand"
        raise UsageError(f"{problem}: use {', '.join(_SUBCOMMANDS)}")
    subcommand = _SUBCOMMANDS[name]
    all_options = {option for other in _SUBCOMMANDS.values() for option in other.options}
    for option in sorted(all_options.difference(subcommand.options)):
        if values.flag(option):
            accepted_by = ", ".join(other for other in _SUBCOMMANDS if option in _SUBCOMMANDS[other].options)
            hint = {"--follow": "; --file names the file"}.get(option, "")
            hint = "; write -- before the command" if name in ("run", "exec") else hint
            raise UsageError(f"{option} applies only to {accepted_by}{hint}")
    if args and not subcommand.takes_args:
        raise UsageError(f"unexpected argument {args[0]!r}")
    try:
        if restricted.is_inside(os.environ):
            return inside.run(name, values, args)
        return subcommand.run(values, args)
    except SwitchError as error:
        return print_stderr(str(error), subcommand.failure_code)
    except OutputClosed:
        return 1


COMMAND = Command(
    "app",
    "up | down | restart | logs | ps | focus | run | exec | check | export",
    "Run the application that app.toml or a Procfile describes. Each copy has its own localhost.",
    (
        Option("--detach", "", "up: return when all parts are ready, and leave them running", short="-d"),
        Option("--only", "", "up, export: only the named parts; the others run on other hosts"),
        Option(
            "--host-ports",
            "PORTS",
            "up, run, exec: TCP ports of this machine's localhost to reach: 5432,6379, all or none; up remembers them",
            many=True,
        ),
        *sandbox.OPTIONS,
        Option("--timeout", "TIME", "timeout for the parts to be ready (default: 5m); down: to exit (default: 10s)"),
        Option("--follow", "", "logs: keep printing new lines", short="-f"),
        Option("--tail", "N", "logs: only the last N lines of each part", short="-n"),
        Option("--all", "", "ps: all your copies of all applications", short="-a"),
        Option("--no-forward", "", "focus: only for the ports of `open` and `expose`; ends an earlier forwarding"),
        Option("--instance", "N", "exec: the instance's number (default: 1)"),
        Option("--marker", "", "exec: used by exported units to announce that the part is ready"),
        Option("--to", "DIR", "export: where to write the units (default: systemd's folder)"),
        Option("--user", "USER", "export: write system units that run as this user"),
        Option("--file", "FILE", "the file, or its folder (default: app.toml, Procfile or Procfile.dev)"),
        Option("--env-file", "FILE", "read this instead of .env, or none; kept while it runs", short="-e", many=True),
        Option("--as", "NAME", "the copy's name (default: the application's, prefixed by a git worktree's name)"),
        OUTPUT,
        RUN_DIR,
    ),
    main,
    """
    up [PART]...         start these parts and what they need, or all
    down [PART]...       stop them, in reverse order
    restart [PART]...    read the file again, and restart them
    logs [PART]...       print their output
    ps                   list the parts, their states, ports and links
    focus [NAME]         lead this machine's localhost to this copy's TCP ports
    run -- CMD...        run a command inside the application
    exec PART [-- CMD]   become one part, for a debugger or a unit
    check                check the file, and list its parts
    export systemd [PART]...   write a unit for each part

A file looks like this (docs/apps.md):

    name = "shop"
    [db]
    run = "redis-server"
    [web]
    run = "npm run dev"
    needs = ["db"]     # it starts when db listens
    open = 5173        # http://shop.localhost:5173

Without -d, `up` shows the output until Ctrl-C. Run again, it restarts the parts that have changed.
If the application is down, `run` starts it for as long as the command runs.

After `up --sandbox`, all parts and every `run` in that folder are confined as by `appswitch run --sandbox`. Each of
its options is remembered until you give it again. `up` then refuses edits that would widen the sandbox. Inside,
`ps`, `logs` and `restart` work for that copy, and `restart` does not read the file again.

Exit code 1: a part has failed or is not ready in time. `run` and `exec` exit as their command does, or with 125.

JSON: ps: [{app, folder, part, name, state, detail, pid, ports, links, focused, localhost}]; focus: [{app, port, name,
problem}]; check: [{app, part, name, kind, instances, needs, links, folder, command}].""",
    takes_args=True,
    starts_command=lambda args: (args[0], len(args)) in (("run", 2), ("exec", 3)),
)
