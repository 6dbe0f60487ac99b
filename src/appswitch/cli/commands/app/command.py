"""`appswitch app`: declares the command and its subcommands, and dispatches to them.

A part is one entry of the application file. A copy is one running instance of that file.
"""

import os

from appswitch.app.output import OutputClosed
from appswitch.cli.commands.app import (
    arguments,
    attach,
    browse,
    config,
    env,
    focus,
    inside,
    own_copy,
    start,
    stop,
    units,
    view,
)
from appswitch.cli.main import print_stderr
from appswitch.cli.parsing.options import OUTPUT, RUN_DIR, Option, Values
from appswitch.cli.parsing.subcommands import ParentCommand, Subcommand
from appswitch.control import sandbox_socket
from appswitch.control.errors import SwitchError

_FILE = Option("--file", "FILE", "the file, or its folder (default: app.toml, Procfile or Procfile.dev)")
_AS = Option("--as", "NAME", "the copy's name (default: the application's, prefixed by a git worktree's name)")
_ENV_FILE = Option(
    "--env-file", "FILE", "read this instead of .env, or none; kept while it runs", short="-e", many=True
)
_HOST_PORTS = Option(
    "--host-ports",
    "PORTS",
    "TCP ports of this machine's localhost to reach: 5432,6379, all or none; `up` remembers them",
    many=True,
)
_READY_TIMEOUT = Option("--timeout", "TIME", "how long to wait for readiness in total (default: 5m for each instance)")
_ALL_AT_ONCE = Option("--all-at-once", "", "replace all instances of a part together, not one at a time")
_FORCE = Option("--force", "", "start a part on this host although another host has it; this moves a singleton")
_STOP_TIMEOUT = Option("--timeout", "TIME", "how long to wait for a part to exit (default: its stop-timeout, or 10s)")

_UP = Subcommand(
    "up",
    "[PART]... [--] [CMD]...",
    "start the application, or bring it up to date",
    start.up,
    "Start these parts and what they need, or all parts. Without a file, start the command after --.",
    (
        Option("--detach", "", "return when all parts are ready, and leave them running", short="-d"),
        Option("--only", "", "start only the named parts, and remember them; the others run on other hosts"),
        Option("--forget-parts", "", "forget the parts that --only has named on this host"),
        start.FORGET_COMMAND,
        Option("--setup", "LINE", "run this once in each new worktree, before its parts, or none; remembered"),
        Option("--data-from", "COPY", "fill new Docker volumes with that copy's data, or none; remembered"),
        _FORCE,
        _ALL_AT_ONCE,
        _READY_TIMEOUT,
        _ENV_FILE,
        _HOST_PORTS,
        Option(
            "--expose",
            "[[ADDRESS:]HOSTPORT:]PORT",
            "with a start command, let other machines reach this port of the copy that has the focus; never remembered",
            many=True,
        ),
        Option("--docker", "", "end --no-docker, and refuse to start a copy that cannot have its own Docker"),
        Option("--no-docker", "", "let all copies share Docker's containers and data; remembered for all worktrees"),
        *arguments.SANDBOX_OPTIONS,
    ),
    examples=("", "-d", "-- npm run dev", "--only web api", "-d --sandbox --egress-allow api.example.com:443"),
    common_options="--detach --only --env-file --host-ports --no-docker --timeout --sandbox --egress-allow --file --as",
    option_groups={
        "Options": "--detach --only --forget-parts --forget-command --force --all-at-once --timeout --env-file "
        "--host-ports --expose --docker --no-docker",
        "Options for new worktrees": "--setup --data-from",
        "Sandbox options": " ".join(option.name for option in arguments.SANDBOX_OPTIONS),
    },
    details="""
Without -d, it shows the output until Ctrl-C. Run again, it restarts the parts that have changed. It replaces the
folder's copy if that was renamed, has lost its switch, or runs in a folder that was moved or removed.

A command after -- becomes the part `main`. Once it has started, it is remembered for this folder in all worktrees of
the repository, and wins over a Procfile. Words that all name parts of the folder's file are not a command.

A worktree that has never been started first gets the ignored files that the main folder's .worktreeinclude lists. Then
the line of --setup runs in the copy. If that fails, the next `up` runs it again.

With --data-from, each Docker volume that the copy creates starts once with the contents of that copy's matching volume,
whose containers are paused meanwhile. New worktrees then do the same, but never the main folder.

Once this host has seen the application on another, `up` starts only the parts that --only has named here. It refuses to
add a part that another host runs, unless that has `instances`. That guards against mistakes, and is no lock.

The Docker commands of the parts and of `app run` act on this copy alone, and its containers' ports are on its
localhost. The main folder's copy keeps its containers. A plain terminal needs `app env` for that.

After --sandbox, all parts and every `app run` in that folder are confined as by `appswitch run --sandbox`. Each of
its options is remembered until you give it again. `up` then refuses edits that would widen the sandbox. Inside,
`app ps`, `logs` and `restart` work for that copy, and `up` starts its parts that are down.

Exit code 1: a part has failed or is not ready in time.""",
)
_DOWN = Subcommand(
    "down",
    "[PART]...",
    "stop the application, or some of its parts",
    stop.down,
    "Stop these parts, or all parts, in the reverse order of their start.",
    (Option("--all", "", "stop all your copies of all applications", short="-a"), _STOP_TIMEOUT),
    examples=("", "worker", "--as review.shop", "--all"),
    details="It acts only on this host. The named parts are also removed from those that `up --only` has remembered.",
)
_PRUNE = Subcommand(
    "prune",
    "",
    "stop the copies whose folder is gone",
    stop.prune,
    "Stop all your copies whose folder was removed or moved, and delete their logs and browser profiles.",
    (
        _STOP_TIMEOUT,
        Option("--docker", "", "also remove the containers, volumes, networks and tags of removed worktrees"),
    ),
    examples=("", "--docker"),
    details="""
`appswitch app ps --all` marks these copies with (gone). Without --docker, what they have left in Docker is only
listed.""",
)
_RESTART = Subcommand(
    "restart",
    "[PART]...",
    "read the file again, and restart parts",
    start.restart,
    "Read the application's file again, and restart these parts or instances, or all parts.",
    (_ALL_AT_ONCE, _READY_TIMEOUT, _ENV_FILE),
    examples=("", "migrate api", "api.1"),
    details="""
The `once` steps among them run first. Then each instance in turn is drained, stopped, started and awaited. At the
first failure or at Ctrl-C, the remaining instances keep serving, and `app ps` marks them as outdated. The same
command continues.

Inside a sandbox, it does not read the file again.

Exit code 1: a part has failed or is not ready in time.""",
)
_LOGS = Subcommand(
    "logs",
    "[PART]...",
    "print the parts' output",
    view.show_logs,
    "Print the output of these parts, or of all parts.",
    (
        Option("--follow", "", "keep printing new lines", short="-f"),
        Option("--tail", "N", "print only the last N lines of each part", short="-n"),
    ),
    examples=("", "-f api", "-n 20 web worker"),
)
_ATTACH = Subcommand(
    "attach",
    "[PART]",
    "type to a start command, or to a part in a debugger",
    attach.attach,
    "Show a start command's terminal, or a running part's last lines and its prompt, and pass on what you type.",
    (),
    examples=("", "api"),
    details="""
In a start command's terminal, Ctrl-] detaches, and every other key goes to the command. Any other part gets whole
lines, and Ctrl-C or Ctrl-D detaches. Without PART, it chooses the parts that wait at a debugger's prompt, or else all
parts. Piped input works too. It does not work inside a sandbox.""",
)
_PS = Subcommand(
    "ps",
    "",
    "list the parts, their states, ports and links",
    view.ps,
    "List the parts of this folder's copy, with their states, ports and links.",
    (
        Option("--all", "", "list all your copies of all applications", short="-a"),
        Option("--all-hosts", "", "include the parts of other hosts in JSON and with --all"),
        OUTPUT,
    ),
    examples=("", "--all", "-o json"),
    details="""
If the application is spread over several hosts, the table has the parts of all hosts. A part that runs on none of them
is `missing`. JSON has those rows, and the key `host`, only with --all-hosts.

JSON: [{app, folder, folder_gone, part, name, state, outdated, detail, pid, ports, published: ["ip:port"], links,
focused, localhost}].""",
)
_CONFIG = Subcommand(
    "config",
    "",
    "show or unset what `up` has remembered",
    config.config,
    "List the settings that `up` has remembered for this folder, or forget some of them.",
    (config.UNSET, OUTPUT),
    examples=("", "--unset host-ports", "--unset all"),
    details="""
A setting is named after its option. Its scope is all worktrees of the repository, this folder, this run of the copy, or
this host. A copy that runs stays as it is until the next `up`.

JSON: [{setting, value, scope}].""",
)
_ENV = Subcommand(
    "env",
    "",
    "print the variables that lead `docker` to this copy",
    env.env,
    "Print the variables with which `docker` in a plain terminal acts on this copy.",
    (OUTPUT,),
    examples=("", "-o json"),
    details="""
Run `eval "$(appswitch app env)"` in a shell, or put that line into .envrc. In fish, run `appswitch app env | source`.
While the copy is down, `docker` then fails.

The terminal's localhost still reaches the ports that Docker holds for the main folder. So run database clients and
migrations under `app run`.

JSON: {VARIABLE: value}.""",
)
_FOCUS = Subcommand(
    "focus",
    "[NAME]",
    "lead this machine's localhost to one copy",
    focus.focus,
    "Lead this machine's localhost to the TCP ports of the named copy, or of this folder's.",
    (Option("--no-forward", "", "only for the ports of `open` and `expose`; ends an earlier forwarding"), OUTPUT),
    examples=("", "review.shop"),
    details="""
A client that works in one of the repository's worktrees reaches that folder's copy, whichever has the focus.

JSON: [{app, port, name, problem}].""",
)
_BROWSE = Subcommand(
    "browse",
    "[URL]",
    "open a browser window whose localhost is this copy's",
    browse.browse,
    "Open a URL, a port or a path in a browser window whose localhost is this copy's. The default is the copy's page.",
    (browse.PROXY_ONLY, browse.ANY_USER),
    examples=("", "http://localhost:3000/login", "/admin", "--proxy-only"),
    details="""
The window reaches exactly what `app run` reaches, and keeps its cookies in a profile for this copy. $BROWSER chooses
Chromium, Firefox or a relative. The command returns when the window is open. It does not work in a sandbox.""",
)
_RUN = Subcommand(
    "run",
    "[--] CMD [ARG]...",
    "run a command inside the application",
    start.run,
    "Run a command inside the application, where it reaches the parts by name and at localhost.",
    (_READY_TIMEOUT, _ENV_FILE, _HOST_PORTS),
    examples=("-- pytest", "-- psql -h db"),
    details="""
If the application is down, this starts it for as long as the command runs. If its start command fails, the command runs
all the same.

Under this command, `app ps`, `logs`, `restart` and `up` act on the same copy, and `app run` only runs its command.

The exit code is the command's, or 125 if AppSwitch itself fails.""",
)
_EXEC = Subcommand(
    "exec",
    "PART [--] [CMD] [ARG]...",
    "become one part, for a debugger or a unit",
    units.exec_part,
    "Wait for what a part needs, and then become that part. CMD replaces its command.",
    (
        Option("--instance", "N", "the instance's number (default: 1)"),
        Option("--marker", "", "used by exported units to announce that the part is ready"),
        _ENV_FILE,
        _HOST_PORTS,
    ),
    examples=("api", "api -- python3 -m pdb api.py"),
    details="The exit code is the command's, or 125 if AppSwitch itself fails.",
    common_options="--instance --env-file --host-ports --file --as",
)
_CHECK = Subcommand(
    "check",
    "",
    "check the file, and list its parts",
    view.check,
    "Check the application's file, and list its parts. Nothing is started.",
    (_ENV_FILE, OUTPUT),
    examples=("", "--file Procfile.dev"),
    details="JSON: [{app, part, name, kind, instances, needs, links, folder, command}].",
)
_EXPORT = Subcommand(
    "export",
    "systemd [PART]...",
    "write a systemd unit for each part",
    units.export,
    "Write a systemd unit for each of these parts and what they need, or for all parts.",
    (
        Option("--only", "", "export only the named parts; the others run on other hosts"),
        _FORCE,
        Option("--to", "DIR", "where to write the units (default: systemd's folder)"),
        Option("--user", "USER", "write system units that run as this user"),
        _ENV_FILE,
    ),
    examples=("systemd", "systemd --user shop --only web api"),
)


def main(values: Values) -> int:
    subcommand, args = COMMAND.resolve(values)
    try:
        if sandbox_socket.is_inside(os.environ):
            return inside.run(subcommand.name, values, args)
        own_copy.prepare(subcommand.name, values, args)
        return subcommand.run(values, args)
    except SwitchError as error:
        return print_stderr(str(error), 125 if subcommand in (_RUN, _EXEC) else 1)
    except OutputClosed:
        return 1


COMMAND = ParentCommand(
    "app",
    "Run an application from a command, an app.toml or a Procfile. Each copy has its own localhost.",
    (
        _UP,
        _DOWN,
        _PRUNE,
        _RESTART,
        _LOGS,
        _ATTACH,
        _PS,
        _CONFIG,
        _ENV,
        _BROWSE,
        _FOCUS,
        _RUN,
        _EXEC,
        _CHECK,
        _EXPORT,
    ),
    (_FILE, _AS, RUN_DIR),
    """
A file looks like this (docs/reference/app-file.md):

    name = "shop"
    [db]
    run = "redis-server"
    [web]
    run = "npm run dev"
    needs = ["db"]     # it starts when db listens
    open = 5173        # http://shop.localhost:5173""",
    hints={
        "start": "up",
        "open": "browse",
        "stop": "down",
        "status": "ps",
        "ls": "ps",
        "--follow": "--file names the file",
    },
    main=main,
    program_positions={"run": 1, "exec": 2},
)
