"""`appswitch app up`, `restart` and `run`: the subcommands that start parts, the entries of an application file.

Each locates the copy, loads its plan, compares that with what runs, and applies the difference (`app/copy/`). `run`
then runs its command inside the copy, and `up` runs a new worktree's setup command in the same way.
"""

import os
import signal
from collections.abc import Sequence
from contextlib import chdir, closing, suppress
from functools import partial
from pathlib import Path

from appswitch.app import delegate, logs, servers, status
from appswitch.app.command import become, run_command
from appswitch.app.copy import apply, compare, docker, planning, preparation, start_commands
from appswitch.app.copy.apply import StartRequest, handling_signals
from appswitch.app.copy.choices import Intent
from appswitch.app.copy.compare import CopyChange
from appswitch.app.copy.deploy import DeployOptions
from appswitch.app.copy.locate import Locator
from appswitch.app.file import releases
from appswitch.app.parts import diagnosis, readiness
from appswitch.app.plan import APP_VARIABLE, Plan
from appswitch.app.store.state import StateDir
from appswitch.cli import which_switch
from appswitch.cli.commands.app import arguments, browse, foreground
from appswitch.cli.commands.run import find_or_start_switch
from appswitch.cli.main import print_stderr, warn
from appswitch.cli.parsing.options import Option, UsageError, Values
from appswitch.control import client, paths
from appswitch.control.client import ControlConnection
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.launch.foreground import start_child
from appswitch.linux.process import signalling

FORGET_COMMAND = Option("--forget-command", "", "forget the command that was given after --, and use the folder's file")
#: These options lose no effect if nothing starts.
_OPTIONS_OF_FORGETTING = (FORGET_COMMAND.name, "--detach", "--file", "--as", "--run-dir", "--switch")


def up(values: Values, args: list[str]) -> int:
    """Start the named parts and their dependencies, or all parts, or the command after `--`."""
    if values.flag("--only") and not args:
        raise UsageError("--only needs the parts that run on this host: appswitch app up --only PART...")
    options, locator = arguments.deploy_options(values), Locator(arguments.parse(values))
    target = start_commands.interpret(locator, args, follow_dashes=values.words_after_dashes == len(args))
    if values.flag(FORGET_COMMAND.name) and not _forget_command(values, locator, target):
        return 0

    copy = locator.default_copy(is_up=True, file=target.file, command=target.command)
    if is_new := preparation.is_due(copy):
        preparation.copy_files(copy)
    plan = planning.load(copy)
    setup = preparation.setup_command(copy, plan) if is_new else ""
    if not setup:  # that may install the program
        start_commands.check_program(target, plan)
    change = compare.for_up(copy, plan, target.parts, find_or_start_switch)
    _warn_if_unchosen(values, plan, change.placement.state.run_dir)
    apply.remember_choices(copy, change)
    start_commands.announce(locator, target, plan)

    setup_request = _run_setup(setup, change, options) if setup else None
    if is_new:
        preparation.finish(copy)
    if setup_request:  # it may have written the env files
        change = compare.for_up(copy, planning.load(copy), target.parts, find_or_start_switch)

    request, advice = StartRequest(change, options, after=setup_request), browse.advice(values, plan.name)
    on_started = partial(_remember_command, locator, request) if target.command else None
    if values.flag("--detach"):
        return foreground.start_detached(request, on_started, advice=advice)
    return foreground.start_attached(request, on_started, advice, all_parts=not target.parts)


def _run_setup(line: str, change: CopyChange, options: DeployOptions) -> StartRequest:
    """Run a setup command in the copy, before any part. Return the request that still sustains the copy."""
    request = StartRequest(change._replace(intent=Intent.RUN, keys=[]), options)
    session = request.open(lambda _, lines: request.errors.lines(lines))
    print_stderr(f"setting up {change.plan.name} with `{logs.clean(line)}`")
    folder = os.path.realpath(os.path.dirname(change.plan.file))
    with chdir("."):
        code = _run_and_wait(*_prepare_in_copy(change.plan, request.state, ["/bin/sh", "-c", line], folder))
    if code:
        with closing(session):
            request.release()
        raise SwitchError(
            f"the setup command has failed with exit code {code}, so no part was started: the next `up` runs it again, "
            "and --setup replaces it"
        )
    return request


def _forget_command(values: Values, locator: Locator, target: start_commands.UpTarget) -> bool:
    """Carry out --forget-command, and return whether a file remains for `up` to start."""
    if target.command:
        raise UsageError(f"{FORGET_COMMAND.name} contradicts the command after --: leave one out")
    unused = [each for each in values.given() if each not in _OPTIONS_OF_FORGETTING]
    if unused and locator.written_file() is None:
        raise UsageError(
            f"without an app.toml or Procfile, {FORGET_COMMAND.name} starts nothing: leave {unused[0]} out"
        )
    return start_commands.forget(locator)


def _remember_command(locator: Locator, request: StartRequest) -> None:
    """Remember a newly given command, unless it has exited at once, as a test or a mistake does. Raises SwitchError."""
    if exited := [row for row in request.session.rows if row.state == status.EXITED]:
        request.errors.print_last_lines(exited[0], "the command has exited, so it is not remembered")
    else:
        locator.commands.write(Path(request.plan.file).parent, request.plan.command)


def _warn_if_unchosen(values: Values, plan: Plan, run_dir: RunDir) -> None:
    """Warn if a copy starts under the user's own switch, although root's is up and the user has chosen neither."""
    uid = os.geteuid()
    if not which_switch.is_unchosen_own(values, run_dir, uid):
        return
    problem = f"{plan.name} runs under your own switch in {run_dir}, and not under root's"
    if values.flag("--only") and not readiness.observe(run_dir, plan.digest).cluster:
        problem += ", so its parts stay outside the cluster, and other hosts cannot reach them"
    warn(
        f"{problem}. To use root's, run `appswitch app down`, {which_switch.steps_to_system(uid)}, and repeat this "
        "command. To keep your own without this warning, give --switch own"
    )


def restart(values: Values, args: list[str]) -> int:
    """Reload the application file, and restart the named parts, or else those that were started on this host."""
    options, copy = arguments.deploy_options(values), Locator(arguments.parse(values)).copy_in_use()
    change = compare.for_restart(copy, planning.load(copy), args, find_or_start_switch)
    return foreground.start_detached(StartRequest(change, options), outlive_foreground=False)


def run(values: Values, command: list[str]) -> int:
    """Run a command inside the application. If that is down on all hosts, start it for the command's duration."""
    options, copy = arguments.deploy_options(values), Locator(arguments.parse(values)).copy_in_use()
    if copy.running is None:
        delegate.decline()
    change = compare.for_command(copy, planning.load(copy), _find_switch_for_command)
    plan, placement, request = change.plan, change.placement, StartRequest(change, options)
    if placement.replaced:
        delegate.decline()
    run_dir = placement.state.run_dir
    is_by_systemd = not request.state.has_runner() and any(
        diagnosis.is_part(program) and not program.managed
        for program in readiness.observe(run_dir, plan.digest).own_programs(plan.digest)
    )
    if is_by_systemd and not docker.choice_of(copy, plan):  # its parts use the machine's Docker
        plan = plan._replace(docker=None)
    elif plan.docker is None and request.state.has_runner() and not placement.previous_status().distributed:
        plan = docker.unserved(copy, plan, placement.state)
    argv, env = _prepare_in_copy(plan, placement.state, command)
    if change.runs_elsewhere:
        if problem := readiness.name_conflict(plan, readiness.observe(run_dir, plan.digest, plan.hosts)):
            raise SwitchError(problem)
        become(argv, env)
    if is_by_systemd:
        become(argv, env)
    with closing(request.open(lambda _, lines: request.errors.lines(lines))) as session:
        if placement.replaced_keys:  # the replaced copy would have outlasted this command
            session.send("keep")
        if signum := request.wait_until_settled():
            request.release()
            return 128 + signum
        if request.report_problems() and not request.has_joined:
            if not plan.command:  # after a failed step of a file, such as a migration, the command could do harm
                request.release()
                return print_stderr(f"{plan.name} did not start, so the command was not run", 125)
            warn(f"{plan.name} did not start, so the command runs in the copy without its server")
        request.is_quiet = True
        if not session.is_kept:
            delegate.decline()
        # If the application stays up by itself, this process can become the command. Otherwise it must stop it later.
        code = None if session.is_kept else _run_and_wait(argv, env)
        request.release()
    if code is None:
        become(argv, env)
    return code


def _find_switch_for_command(run_dir: str | None) -> ControlConnection:
    if (connection := client.find(run_dir, os.environ, os.geteuid())) is not None:
        return connection
    delegate.decline()
    return find_or_start_switch(run_dir)


def _prepare_in_copy(
    plan: Plan, state: StateDir, command: Sequence[str], folder: str = ""
) -> tuple[list[str], dict[str, str]]:
    """Return the argv and the variables that run a command in `folder`, or else here. This may change the directory."""
    variables = plan.env | {APP_VARIABLE: plan.name} | _switch_variable(plan, state.run_dir)
    variables |= {"PWD": folder} if folder else {}
    options, shell = servers.command_options(plan), planning.environment_in(plan, state)
    launch = plan.launch(options, folder or _command_folder(plan), shell, variables)
    if folder or plan.sandbox or releases.link_in(Path(plan.file).parent):  # the shell may be in an earlier release
        os.chdir(launch.folder)
    return run_command(state.run_dir, launch.options, command), launch.env


def _run_and_wait(argv: list[str], env: dict[str, str]) -> int:
    """Run a command and return its exit code, as a shell does. SIGINT and SIGQUIT reach it from the terminal."""

    def unless_ignored(*signums: int) -> list[int]:
        return [signum for signum in signums if signal.getsignal(signum) != signal.SIG_IGN]

    def forward(signum: int, _: object) -> None:
        try:
            signalling.send(child.send_signal, child.pid, signum)
        except signalling.SignalDenied as denial:
            warn(str(denial))

    with handling_signals(lambda *_: None, unless_ignored(signal.SIGINT, signal.SIGQUIT)):
        child = start_child(argv, env)
        forwarded = unless_ignored(signal.SIGTERM, signal.SIGHUP)
        with handling_signals(forward, forwarded):
            code = child.wait()
    return code if code >= 0 else 128 - code


def _switch_variable(plan: Plan, run_dir: RunDir) -> dict[str, str]:
    """Return the variable that names the copy's switch, if commands under `app run` would not find that otherwise."""
    uid = os.geteuid()
    named = paths.explicit_run_dir(None, os.environ)
    found = [named] if named else [paths.user_run_dir(os.environ, uid), *paths.default_run_dirs(uid)]
    return {} if plan.sandbox or run_dir in found else {paths.RUN_DIR_VARIABLE: run_dir.path}


def _command_folder(plan: Plan) -> str:
    """Return the current folder for a command of `app run`, or the application's if its sandbox lacks that."""
    with suppress(OSError):
        folder = os.path.realpath(releases.absolute("."))
        if plan.sandbox is None or plan.sandbox.shows(folder):
            return folder
    return os.path.realpath(os.path.dirname(plan.file))
