"""`appswitch app up`, `restart` and `run`: the subcommands that start parts, the entries of an application file.

Each locates the copy, loads its plan, compares that with what runs, and applies the difference (`app/copy/`).
"""

import os
import signal
import time
from collections.abc import Callable
from contextlib import chdir, closing
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

from appswitch.app import logs, status
from appswitch.app.command import become
from appswitch.app.copy import apply, compare, docker, hosts, planning, preparation, start_commands, stopping
from appswitch.app.copy.apply import INTERRUPTS, REPEAT_DELAY, StartRequest, handling_signals, runner_died_error
from appswitch.app.copy.choices import Intent
from appswitch.app.copy.compare import CopyChange
from appswitch.app.copy.deploy import DeployOptions
from appswitch.app.copy.locate import Locator
from appswitch.app.keyboard import Keyboard
from appswitch.app.logs import LogLine
from appswitch.app.output import Printer
from appswitch.app.parts import diagnosis, readiness
from appswitch.app.plan import Plan
from appswitch.cli import which_switch
from appswitch.cli.commands.app import arguments, browse, in_copy, plain_urls, stop
from appswitch.cli.commands.run import find_or_start_switch
from appswitch.cli.main import print_status, print_stderr, warn
from appswitch.cli.parsing.options import Option, UsageError, Values
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.model.apps.url_names import localhost_url

FORGET_COMMAND = Option("--forget-command", "", "forget the command that was given after --, and use the folder's file")
#: These options lose no effect if nothing starts.
_OPTIONS_OF_FORGETTING = (FORGET_COMMAND.name, "--detach", "--file", "--as", "--run-dir", "--switch")
#: Seconds. The list of URLs follows a pause in the output, so that it comes after the servers' own greetings.
_PAUSE, _MAX_PAUSE_WAIT = 0.5, 3.0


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
        return _start_detached(request, on_started, advice=advice)
    return _start_attached(request, on_started, advice, all_parts=not target.parts)


def _run_setup(line: str, change: CopyChange, options: DeployOptions) -> StartRequest:
    """Run a setup command in the copy, before any part. Return the request that still holds the copy."""
    request = StartRequest(change._replace(intent=Intent.RUN, keys=[]), options)
    session = request.open(lambda _, lines: request.errors.lines(lines))
    print_stderr(f"setting up {change.plan.name} with `{logs.clean(line)}`")
    folder = os.path.realpath(os.path.dirname(change.plan.file))
    with chdir("."):
        code = in_copy.run_and_wait(*in_copy.prepare(change.plan, request.state, ["/bin/sh", "-c", line], folder))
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
    return _start_detached(StartRequest(change, options), outlive_foreground=False)


def run(values: Values, command: list[str]) -> int:
    """Run a command inside the application. If that is down on all hosts, start it for the command's duration."""
    options, copy = arguments.deploy_options(values), Locator(arguments.parse(values)).copy_in_use()
    change = compare.for_command(copy, planning.load(copy), find_or_start_switch)
    plan, placement, request = change.plan, change.placement, StartRequest(change, options)
    run_dir = placement.state.run_dir
    is_by_systemd = not request.state.has_runner() and any(
        diagnosis.is_part(program) and not program.managed
        for program in readiness.observe(run_dir, plan.digest).own_programs(plan.digest)
    )
    if is_by_systemd and not docker.choice_of(copy, plan):  # its parts use the machine's Docker
        plan = plan._replace(docker=None)
    elif plan.docker is None and request.state.has_runner() and not placement.previous_status().distributed:
        plan = docker.unserved(copy, plan, placement.state)
    argv, env = in_copy.prepare(plan, placement.state, command)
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
        # If the application stays up by itself, this process can become the command. Otherwise it must stop it later.
        code = None if session.is_kept else in_copy.run_and_wait(argv, env)
        request.release()
    if code is None:
        become(argv, env)
    return code


def _start_detached(
    request: StartRequest,
    on_started: Callable[[], None] | None = None,
    *,
    advice: str = "",
    outlive_foreground: bool = True,
) -> int:
    """Start the parts, wait until they are ready, print their URLs, and leave them running.

    `on_started` is called if all have become ready. `advice` follows the URLs.

    Without `outlive_foreground`, an application that runs in another command's foreground still stops with it.
    """
    hangups: list[int] = []
    # Once the runner has the request, it needs this command no more. Before that, a replaced copy may be down.
    with handling_signals(lambda signum, _: hangups.append(signum), [signal.SIGHUP]):
        session = request.open(lambda _, lines: request.errors.lines(lines), outlives_foreground=outlive_foreground)
    if hangups:
        signal.raise_signal(signal.SIGHUP)
    with closing(session):
        if signum := request.wait_until_settled():
            request.release()
            return 128 + signum
        if outlive_foreground or not request.has_joined:
            session.send("keep")  # the runner continues after this command has exited
        session.send("watch")  # requests the current states
        session.wait(lambda: not session.is_ending)
        has_problems = request.report_problems()
        if on_started and not has_problems:
            on_started()
        for url in status.urls(session.rows):
            print_status(url)
        plain = plain_urls.find(request, status.urls(session.rows))
        if plain.urls:  # not as URLs, because scripts expect those to always lead to this copy
            places = ", ".join(urlsplit(url).netloc for url in plain.urls)
            print_stderr(f"{request.plan.name} has the focus, so it is also at {places}")
        if advice and status.urls(session.rows):
            print_stderr(advice)
        if plain.warning:
            warn(plain.warning)
        if has_problems and not session.is_closed:
            return print_stderr(f"{request.plan.name} stays up: see `appswitch app ps`, `logs` and `down`", 1)
    return int(has_problems)


def _start_attached(
    request: StartRequest, on_started: Callable[[], None] | None, advice: str, *, all_parts: bool
) -> int:
    """Start the parts and print their output until they exit. Ctrl-C stops them, and a second one kills them.

    `on_started` is called if all have become ready. `advice` follows the URLs.
    """
    printer, plan = Printer(request.names, 1), request.plan
    urls = (localhost_url(plan.parts[key].host, port) for key in request.keys for port in plan.parts[key].opens)
    pending_urls = "".join(f"{url}\n" for url in dict.fromkeys(urls))
    interrupt_times: list[float] = []
    signums: set[int] = set()
    listed: dict[str, str] = {}
    printed_at, own_keys, has_warned = 0.0, set(request.keys), False
    keys = None if all_parts else request.keys

    def on_lines(_: str, lines: list[LogLine]) -> None:
        nonlocal pending_urls, printed_at
        printer.write(pending_urls)
        printer.lines(lines)
        pending_urls, printed_at = "", time.monotonic()

    def on_interrupt(signum: int, _: object) -> None:
        signums.add(signum)
        interrupt_times.append(time.monotonic())
        timeout = 0 if interrupt_times[-1] - interrupt_times[0] > REPEAT_DELAY else None
        session.send_down(keys, timeout)
        session.send("release")
        if len(interrupt_times) == 1 and os.isatty(2):
            request.errors.write("\nappswitch: stopping; press Ctrl-C again to kill\n")

    def on_typed(line: bytes) -> None:
        session.send("input", text=line.decode("latin-1"))

    def has_stopped() -> bool:
        """Return whether our parts have stopped after Ctrl-C, while the runner continues with other parts."""
        return bool(interrupt_times) and stopping.has_stopped(session, keys)

    def is_starting() -> bool:
        return bool(status.unsettled(session.rows, own_keys) or own_keys.intersection(session.deploy.keys))

    def new_urls() -> dict[str, str]:
        """Return the URLs of the ready parts, if the start is over and one of them has not been listed yet."""
        if interrupt_times or session.is_closed or session.is_ending or is_starting():
            return {}
        urls = status.urls(row for row in session.rows if row.key in own_keys)
        return urls if urls.keys() - listed.keys() else {}

    with (
        closing(request.open(on_lines, follow=keys, is_attached=True)) as session,
        closing(Keyboard(on_typed)) as session.keyboard,
        handling_signals(on_interrupt, INTERRUPTS),
    ):
        on_lines("", [])  # prints the URLs, even if no part has written anything yet
        if on_started:
            session.wait(lambda: bool(interrupt_times) or not is_starting())
            if not interrupt_times and all(row.is_ok for row in session.rows if row.key in own_keys):
                on_started()
        while not session.wait(has_stopped, 0):  # until the runner has answered Ctrl-C, or has exited
            session.wait(lambda: has_stopped() or bool(new_urls()))
            deadline = time.monotonic() + _MAX_PAUSE_WAIT
            while new_urls() and (delay := min(printed_at + _PAUSE, deadline) - time.monotonic()) > 0:
                session.wait(has_stopped, delay)
            if ready_urls := new_urls():
                listed |= ready_urls
                is_ok = all(row.is_ok for row in session.rows if row.key in own_keys)
                plain = plain_urls.find(request, ready_urls)
                if plain.warning and not has_warned:
                    has_warned = True
                    warn(plain.warning)
                printer.print_urls(f"{plan.name} is {'up' if is_ok else 'partly up'}:", ready_urls | plain.urls)
                print_stderr(advice)
    if session.warning:
        warn(session.warning)
    if session.is_closed and not session.has_ended:  # the runner was killed
        stopping.stop_without_runner(request.state, None, timeout=None)
        raise runner_died_error(request.state)
    if signal.SIGINT in signums and not session.survivors:  # a host that shuts down sends SIGTERM, and keeps them
        hosts.release_singletons(request.state.run_dir, plan.digest, [plan.parts[key].label for key in own_keys])
    request.errors.print_failures(session.rows)
    failed = any(row.has_failed or row.state == status.BLOCKED for row in session.rows)
    return max(int(failed), stop.report_survivors(session.survivors))
