"""Runs a command inside a copy, for `appswitch app run` and for a new worktree's setup command."""

import os
import signal
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from appswitch.app import servers
from appswitch.app.command import run_command
from appswitch.app.copy import planning
from appswitch.app.copy.apply import handling_signals
from appswitch.app.file import releases
from appswitch.app.plan import APP_VARIABLE, Plan
from appswitch.app.store.state import StateDir
from appswitch.cli.main import warn
from appswitch.control import paths
from appswitch.control.paths import RunDir
from appswitch.launch.foreground import start_child
from appswitch.linux.process import signalling


def prepare(plan: Plan, state: StateDir, command: Sequence[str], folder: str = "") -> tuple[list[str], dict[str, str]]:
    """Return the argv and the variables that run a command in `folder`, or else here. This may change the directory."""
    variables = plan.env | {APP_VARIABLE: plan.name} | _switch_variable(plan, state.run_dir)
    variables |= {"PWD": folder} if folder else {}
    options, shell = servers.command_options(plan), planning.environment_in(plan, state)
    launch = plan.launch(options, folder or _command_folder(plan), shell, variables)
    if folder or plan.sandbox or releases.link_in(Path(plan.file).parent):  # the shell may be in an earlier release
        os.chdir(launch.folder)
    return run_command(state.run_dir, launch.options, command), launch.env


def run_and_wait(argv: list[str], env: dict[str, str]) -> int:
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
