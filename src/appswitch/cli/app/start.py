"""`appswitch app up`, `restart` and `run`: the commands that start parts."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from contextlib import closing

from appswitch.app import diagnosis, readiness, status
from appswitch.app.command import become, run_command
from appswitch.app.logs import LogLine
from appswitch.app.plan import APP_VARIABLE, url
from appswitch.app.process_tree import STOP_TIMEOUT
from appswitch.app.state import CopyRecord, StateDir
from appswitch.cli.app import copy as app_copy
from appswitch.cli.app import stop
from appswitch.cli.app.output import Printer
from appswitch.cli.app.request import INTERRUPTS, REPEAT_DELAY, Handlers, Start, runner_died
from appswitch.cli.main import complain, tell, warn
from appswitch.cli.options import UsageError, Values
from appswitch.control.errors import SwitchError

READY_TIMEOUT, MAX_TIMEOUT = 300.0, 86400.0


def up(values: Values, words: list[str]) -> int:
    distributed = values.flag("--only")
    if distributed and not words:
        raise UsageError("--only needs the parts that run on this host: appswitch app up --only PART...")
    timeout, plan = values.seconds("--timeout", READY_TIMEOUT, MAX_TIMEOUT), app_copy.load(values)
    keys = plan.select(words, with_needs=not distributed)
    start = Start(app_copy.ensure_switch(values, plan), plan, keys, distributed=distributed)
    return _in_background(start, timeout) if values.flag("--detach") else _in_foreground(start, is_all=not words)


def restart(values: Values, words: list[str]) -> int:
    timeout, plan = values.seconds("--timeout", READY_TIMEOUT, MAX_TIMEOUT), app_copy.load_running(values)
    chosen, run_dir = plan.select(words), app_copy.ensure_switch(values, plan)
    copy, record = StateDir(run_dir, plan.name, os.environ), CopyRecord(plan.name, plan.file)
    if (saved := copy.read()) and saved.digest == plan.digest:
        record = app_copy.current(copy, saved)
    started = {row.key for row in record.parts}
    running = {row.key for row in record.parts if row.state != status.STOPPED}
    if not words:
        chosen = [key for key in chosen if key in (started if record.ended else running or started)] or chosen
    if record.distributed:
        seen = readiness.observe(run_dir, plan.digest, readiness.names_of(plan))
        moved = {key for key in set(chosen) - running if readiness.other_hosts(plan.parts[key], seen)}
        if foreign := [key for key in chosen if key not in started or key in moved]:
            if words or foreign == chosen:
                raise SwitchError(
                    f"{foreign[0]} does not run on this host: restart it where it runs, or add it here with "
                    f"`appswitch app up -d --only {foreign[0]}`"
                )
            chosen = [key for key in chosen if key not in foreign]
    keys = plan.select(chosen, with_needs=not record.distributed) if chosen else []
    start = Start(run_dir, plan, keys, distributed=record.distributed, restart=chosen)
    return _in_background(start, timeout, keep_always=False)


def run(values: Values, command: list[str]) -> int:
    if not command:
        raise UsageError("missing command: appswitch app run -- CMD [ARG]...")
    timeout, plan = values.seconds("--timeout", READY_TIMEOUT, MAX_TIMEOUT), app_copy.load_running(values)
    run_dir = app_copy.ensure_switch(values, plan)
    argv = run_command(run_dir, plan.options, command)
    env = app_copy.environment() | plan.env | {APP_VARIABLE: plan.name}
    start = Start(run_dir, plan, plan.select([]), distributed=False, for_command=True)
    if not start.state.has_runner() and any(
        diagnosis.is_part(program) and not program.managed
        for program in readiness.observe(run_dir, plan.digest).own_programs(plan.digest)
    ):
        become(argv, env)  # systemd runs it
    with closing(start.open(lambda _, lines: start.errors.lines(lines))) as session:
        if interrupt := start.wait_until_settled(timeout):
            start.release()
            return 128 + interrupt
        if start.report_problems(timeout) and not start.has_joined:
            start.release()
            return complain(f"{plan.name} did not start, so the command was not run", 125)
        start.is_quiet = True
        code = _run_to_end(argv, env) if not session.is_kept else None
        start.release()
    if code is None:
        become(argv, env)
    return code


def _in_background(start: Start, timeout: float, *, keep_always: bool = True) -> int:
    with closing(start.open(lambda _, lines: start.errors.lines(lines))) as session:
        if interrupt := start.wait_until_settled(timeout):
            start.release()
            return 128 + interrupt
        if keep_always or not start.has_joined:
            session.send("keep")
        session.send("watch")
        session.wait(lambda: not session.is_ending)
        has_problems = start.report_problems(timeout)
        for link in dict.fromkeys(link for row in session.rows if row.state == status.READY for link in row.urls):
            tell(link)
        if has_problems and not session.is_closed:
            return complain(f"{start.plan.name} stays up: see `appswitch app ps`, `logs` and `down`", 1)
    return int(has_problems)


def _in_foreground(start: Start, *, is_all: bool) -> int:
    printer, plan = Printer(start.names, 1), start.plan
    links = (url(plan.parts[key].host, port) for key in start.keys for port in plan.parts[key].opens)
    unshown = "".join(f"{link}\n" for link in dict.fromkeys(links))
    interrupted: list[float] = []
    keys = None if is_all else start.keys

    def show(_: str, lines: list[LogLine]) -> None:
        nonlocal unshown
        printer.write(unshown)
        printer.lines(lines)
        unshown = ""

    def interrupt(*_: object) -> None:
        interrupted.append(time.monotonic())
        timeout = 0 if interrupted[-1] - interrupted[0] > REPEAT_DELAY else STOP_TIMEOUT
        session.send("down", keys=keys, timeout=timeout)
        session.send("release")
        if len(interrupted) == 1 and os.isatty(2):
            start.errors.write("\nappswitch: stopping; press Ctrl-C again to kill\n")

    def is_over() -> bool:
        """Other parts keep running."""
        return bool(interrupted) and not session.is_ending and all(row.state != status.STOPPING for row in session.rows)

    with closing(start.open(show, follow=keys)) as session, Handlers(interrupt, INTERRUPTS):
        show("", [])
        session.wait(is_over)
    if session.warning:
        warn(session.warning)
    if session.is_closed and not session.has_ended:
        stop.stop_without_runner(start.state, None, STOP_TIMEOUT)
        raise runner_died(start.state)
    start.errors.failures(session.rows)
    failed = any(row.has_failed or row.state == status.BLOCKED for row in session.rows)
    return max(int(failed), stop.report_survivors(session.survivors))


def _run_to_end(argv: list[str], env: dict[str, str]) -> int:
    """As a shell would: the terminal's signals reach the command by themselves, and others are passed on."""

    def unless_ignored(*numbers: int) -> list[int]:
        return [number for number in numbers if signal.getsignal(number) != signal.SIG_IGN]

    with Handlers(lambda *_: None, unless_ignored(signal.SIGINT, signal.SIGQUIT)):
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        child = subprocess.Popen(argv, env=env, close_fds=False)
        with Handlers(lambda number, _: child.send_signal(number), unless_ignored(signal.SIGTERM, signal.SIGHUP)):
            code = child.wait()
    return code if code >= 0 else 128 - code
