"""`appswitch app up`, `restart` and `run`: the subcommands that start parts, the entries of an application file.

They send a `StartRequest` to the runner, the background process that supervises one *copy*, or running instance, of
the application. `has_joined` means that it was already up. A "distributed" copy has parts on other hosts (--only).
"""

import os
import signal
import time
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

from appswitch.app import gradle, status
from appswitch.app.command import become, run_command
from appswitch.app.file import releases
from appswitch.app.keyboard import Keyboard
from appswitch.app.logs import LogLine
from appswitch.app.output import Printer
from appswitch.app.parts import diagnosis, readiness
from appswitch.app.plan import APP_VARIABLE, Plan, select_instances
from appswitch.cli.commands.app import browse, docker, host_ports, hosts, plain_urls, stop, switches, up_arguments
from appswitch.cli.commands.app import copy as app_copy
from appswitch.cli.commands.app.deploy import DeployOptions
from appswitch.cli.commands.app.placement import CopyPlacement
from appswitch.cli.commands.app.request import (
    INTERRUPTS,
    REPEAT_DELAY,
    StartRequest,
    handling_signals,
    runner_died_error,
)
from appswitch.cli.main import print_status, print_stderr, warn
from appswitch.cli.parsing.options import UsageError, Values
from appswitch.control import paths
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.launch.foreground import start_child
from appswitch.linux.process import signalling
from appswitch.model.apps.url_names import localhost_url

#: Seconds. The list of URLs follows a pause in the output, so that it comes after the servers' own greetings.
_PAUSE, _MAX_PAUSE_WAIT = 0.5, 3.0


def up(values: Values, args: list[str]) -> int:
    """Start the named parts and their dependencies, or all parts, or the command after `--`."""
    distributed = values.flag("--only")
    if distributed and not args:
        raise UsageError("--only needs the parts that run on this host: appswitch app up --only PART...")
    options = DeployOptions.parse(values)
    target = up_arguments.interpret(values, args)
    if values.flag(up_arguments.FORGET.name) and not up_arguments.forget(values):
        return 0
    args = target.parts
    plan, confiner = app_copy.load_with_confiner(values, is_up=True, file=target.file, command=target.command)
    up_arguments.check_program(target, plan)
    docker.check_options(values, plan)
    keys = plan.select(args, with_needs=not distributed)
    placement = CopyPlacement(values, plan, "up")
    switches.warn_if_unchosen(values, plan, placement.state.run_dir)
    plan = _complete(values, plan, placement, "up")
    if placement.host_parts.is_limited and not distributed:
        keys, distributed = placement.host_parts.select(args), True
        placement.host_parts.announce(keys)
    keys = _with_replaced_parts(plan, keys, placement, distributed=distributed)
    request = StartRequest(
        placement, plan, keys, options, distributed=distributed, env_files=_env_files(values, plan, placement)
    )
    if confiner.is_new:
        _check_unconfined_programs(values, plan, placement)
    confiner.save(plan.name)
    up_arguments.announce(values, target, plan)
    host_ports.prepare_up(values, plan, placement.state)
    docker.prepare_up(values, plan, placement.state)
    if not placement.state.has_runner() and (warning := gradle.shared_home_warning(plan, app_copy.environment())):
        warn(warning)
    on_started = partial(up_arguments.on_started, values, request) if target.command else None
    if values.flag("--detach"):
        return _start_detached(request, on_started, advice=browse.advice(values, plan.name))
    return _start_attached(request, on_started, browse.advice(values, plan.name), all_parts=not args)


def _complete(values: Values, plan: Plan, placement: CopyPlacement, command: str) -> Plan:
    """Keep what is remembered for a repository that has moved, and return the plan with its host ports and Docker."""
    former_repository = placement.former_repository()
    up_arguments.follow_move(values, plan, former_repository)
    plan = host_ports.follow_move(values, plan, former_repository)
    command = "up" if placement.replaced else command
    return docker.apply(values, plan, placement.state, has_default_name=placement.has_default_name, command=command)


def _with_replaced_parts(plan: Plan, keys: list[str], placement: CopyPlacement, *, distributed: bool) -> list[str]:
    """Add the parts that run in a replaced copy, because naming some parts must not stop the others."""
    wanted = [key for key in plan.parts if key in keys or key in placement.replaced_keys]
    return plan.select(wanted, with_needs=not distributed) if wanted and placement.replaced_keys else keys


def _env_files(values: Values, plan: Plan, placement: CopyPlacement) -> list[Path] | None:
    """Return the files of --env-file. Without that option, a copy keeps those of the one that it replaces."""
    chosen = app_copy.chosen_env_files(values)
    return app_copy.kept_env_files(values, plan) if chosen is None and placement.replaced else chosen


def _check_unconfined_programs(values: Values, plan: Plan, placement: CopyPlacement) -> None:
    """Raise SwitchError if a folder that is about to be confined has programs that would stay outside the sandbox."""
    app_copy.check_other_copies(values, plan, [copy for copy, _ in placement.replaced])
    digests = {plan.digest, *(record.digest for _, record in placement.replaced)}
    run_dir = placement.state.run_dir
    for program in (each for digest in digests for each in readiness.observe(run_dir, digest).own_programs(digest)):
        if not program.managed:
            raise SwitchError(
                f"{program.label} (pid {program.pid}) would stay outside the sandbox, because systemd, `app exec` or "
                "`app run` has started it: stop it first"
            )


def restart(values: Values, args: list[str]) -> int:
    """Reload the application file, and restart the named parts, or else those that were started on this host."""
    options, plan = DeployOptions.parse(values), app_copy.load_running(values)
    labels = {key: part.label for key, part in plan.parts.items()}
    named, numbers = select_instances(labels, {key: part.instances for key, part in plan.parts.items()}, args)
    selected = plan.select(named)
    placement = CopyPlacement(values, plan, "restart")
    plan = _complete(values, plan, placement, "restart")
    if not placement.replaced:  # otherwise all instances stop, and must start again
        options = options._replace(numbers=numbers)
    run_dir, record = placement.state.run_dir, placement.previous_record()
    started = {row.key for row in record.parts}
    running = {row.key for row in record.parts if row.state != status.STOPPED}
    if not args:
        in_use = running if running and not record.ended else started
        selected = [key for key in selected if key in in_use] or selected
    if placement.host_parts.is_limited:
        own = placement.host_parts.select(selected if args else [])
        selected = [key for key in selected if key in own] or own
        record = record._replace(distributed=True)
        started.update(own)
    if record.distributed:
        observed = readiness.observe(run_dir, plan.digest, readiness.names_of(plan))
        moved = {key for key in set(selected) - running if readiness.other_hosts(plan.parts[key], observed)}
        if elsewhere := [key for key in selected if key not in started or key in moved]:
            if args or elsewhere == selected:
                raise SwitchError(
                    f"{elsewhere[0]} does not run on this host: restart it where it runs, or add it here with "
                    f"`appswitch app up -d --only {elsewhere[0]}`"
                )
            selected = [key for key in selected if key not in elsewhere]
    keys = plan.select(selected, with_needs=not record.distributed) if selected else []
    keys = _with_replaced_parts(plan, keys, placement, distributed=record.distributed)
    env_files = _env_files(values, plan, placement)
    request = StartRequest(
        placement, plan, keys, options, distributed=record.distributed, restart=selected, env_files=env_files
    )
    return _start_detached(request, outlive_foreground=False)


def run(values: Values, command: list[str]) -> int:
    """Run a command inside the application. If that is down on all hosts, start it for the command's duration."""
    options, plan = DeployOptions.parse(values), app_copy.load_running(values)
    placement = CopyPlacement(values, plan, "run")
    plan = _complete(values, plan, placement, "run")
    run_dir, keys, distributed = placement.state.run_dir, plan.select([]), False
    runs_elsewhere = (
        not placement.replaced_keys and not placement.state.has_runner() and placement.host_parts.are_all_remote
    )
    if placement.replaced_keys:
        distributed = placement.previous_record().distributed
        keys = _with_replaced_parts(plan, [], placement, distributed=distributed) or keys
    elif placement.host_parts.is_limited and not placement.state.has_runner() and not runs_elsewhere:
        keys, distributed = placement.host_parts.select([]), True
    env_files = _env_files(values, plan, placement)
    request = StartRequest(
        placement, plan, keys, options, distributed=distributed, for_command=True, env_files=env_files
    )
    variables = plan.env | {APP_VARIABLE: plan.name} | _switch_variable(plan, run_dir)
    launch = plan.launch(plan.options, _command_folder(plan), app_copy.environment_in(plan, placement.state), variables)
    argv = run_command(run_dir, launch.options, command)
    env = launch.env
    if plan.sandbox or releases.link_in(Path(plan.file).parent):  # the shell may be in an earlier release
        os.chdir(launch.folder)
    if runs_elsewhere:
        if problem := readiness.name_conflict(plan, readiness.observe(run_dir, plan.digest, plan.hosts)):
            raise SwitchError(problem)
        become(argv, env)
    if not request.state.has_runner() and any(
        diagnosis.is_part(program) and not program.managed
        for program in readiness.observe(run_dir, plan.digest).own_programs(plan.digest)
    ):
        become(argv, env)  # systemd already runs the application
    with closing(request.open(lambda _, lines: request.errors.lines(lines))) as session:
        if placement.replaced_keys:  # the replaced copy would have outlasted this command
            session.send("keep")
        if signum := request.wait_until_settled():
            request.release()
            return 128 + signum
        if request.report_problems() and not request.has_joined:
            request.release()
            return print_stderr(f"{plan.name} did not start, so the command was not run", 125)
        request.is_quiet = True
        # If the application stays up by itself, this process can become the command. Otherwise it must stop it later.
        code = None if session.is_kept else _run_and_wait(argv, env)
        request.release()
    if code is None:
        become(argv, env)
    return code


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
        return bool(interrupt_times) and stop.has_stopped(session, keys)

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
        stop.stop_without_runner(request.state, None, timeout=None)
        raise runner_died_error(request.state)
    if signal.SIGINT in signums and not session.survivors:  # a host that shuts down sends SIGTERM, and keeps them
        hosts.release_singletons(request.state.run_dir, plan.digest, [plan.parts[key].label for key in own_keys])
    request.errors.print_failures(session.rows)
    failed = any(row.has_failed or row.state == status.BLOCKED for row in session.rows)
    return max(int(failed), stop.report_survivors(session.survivors))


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
