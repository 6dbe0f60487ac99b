"""`appswitch app up`, `restart` and `run`: the commands that start parts."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import closing

from appswitch.app import observation, state, status
from appswitch.app.command import run_command
from appswitch.app.logs import Line
from appswitch.app.plan import APP_VARIABLE, Plan, url
from appswitch.app.process_tree import STOP_TIMEOUT
from appswitch.app.runner import server
from appswitch.app.session import Session, connect_or_lock
from appswitch.app.state import Record, StateDir
from appswitch.cli import app_copy, app_stop
from appswitch.cli.app_output import Printer
from appswitch.cli.main import complain, tell
from appswitch.cli.options import UsageError, Values
from appswitch.launch import confine
from appswitch.switch.paths import RunDir, SwitchError

READY_TIMEOUT, MAX_TIMEOUT = 300.0, 86400.0
#: Seconds. npm and timeout(1) pass on a signal that also came directly, which is no second Ctrl-C.
_REPEAT_DELAY = 0.25
_INTERRUPTS = (signal.SIGINT, signal.SIGTERM)


def up(values: Values, words: list[str]) -> int:
    distributed = values.flag("--only")
    if distributed and not words:
        raise UsageError("--only needs the parts that run on this host: appswitch app up --only PART...")
    timeout, plan = values.seconds("--timeout", READY_TIMEOUT, MAX_TIMEOUT), app_copy.load(values)
    keys = plan.select(words, with_needs=not distributed)
    start = _Start(app_copy.ensure_switch(values, plan), plan, keys, distributed=distributed)
    return _in_background(start, timeout) if values.flag("--detach") else _in_foreground(start)


def restart(values: Values, words: list[str]) -> int:
    timeout, plan = values.seconds("--timeout", READY_TIMEOUT, MAX_TIMEOUT), app_copy.load_running(values)
    chosen, run_dir = plan.select(words), app_copy.ensure_switch(values, plan)
    record = StateDir(run_dir, plan.name, os.environ).read() or Record(plan.name, plan.file)
    if record.digest != plan.digest:
        record = Record(plan.name, plan.file)
    if not words and record.parts:
        chosen = [key for key in chosen if any(row.key == key for row in record.parts)] or chosen
    keys = plan.select(chosen, with_needs=not record.distributed)
    start = _Start(run_dir, plan, keys, distributed=record.distributed, restart=chosen)
    return _in_background(start, timeout, keep_always=False)


def run(values: Values, command: list[str]) -> int:
    if not command:
        raise UsageError("missing command: appswitch app run -- CMD [ARG]...")
    timeout, plan = values.seconds("--timeout", READY_TIMEOUT, MAX_TIMEOUT), app_copy.load_running(values)
    run_dir = app_copy.ensure_switch(values, plan)
    argv = run_command(run_dir, plan.options, command)
    env = app_copy.environment() | plan.env | {APP_VARIABLE: plan.name}
    start = _Start(run_dir, plan, plan.select([]), distributed=False)
    with closing(start.open(lambda _, lines: start.errors.lines(lines), join=True)) as session:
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
        confine.become(argv[0], argv, {os.fsencode(name): os.fsencode(value) for name, value in env.items()})
    return code


class _Start:
    """One request to start parts, and the wait for them."""

    def __init__(
        self, run_dir: RunDir, plan: Plan, keys: list[str], *, distributed: bool, restart: Sequence[str] = ()
    ) -> None:
        self.plan, self.keys, self._distributed, self._restart = plan, keys, distributed, restart
        self.state = StateDir(run_dir, plan.name, os.environ)
        self.names = [name for key in keys for name in plan.parts[key].instance_names]
        self.errors = Printer(self.names, 2)
        #: Whether a runner was up already, and whether its notes are no longer shown.
        self.has_joined = self.is_quiet = False
        self.session: Session

    def open(self, on_lines: Callable[[str, list[Line]], None], *, follow: bool = False, join: bool = False) -> Session:
        """Send the request to the copy's runner, or to a new one. With `join`, a running copy stays as it is."""

        def show(key: str, lines: list[Line]) -> None:
            if not self.is_quiet:
                on_lines(key, lines)

        while True:
            found = connect_or_lock(self.state)
            self.has_joined = not isinstance(found, int)
            if isinstance(found, int):
                with open(found, "rb"):
                    self._prepare()
                    try:
                        found = server.spawn(self.state, found, self.plan)
                    except OSError as error:
                        raise self.state.unusable(error) from None
            session = self.session = Session(self.state, found, show)
            if self.has_joined and not self._may_join(session, check=not join):
                continue
            request = {
                "plan": self.plan,
                "start": self.keys,
                "restart": self._restart,
                "distributed": self._distributed,
            }
            if join and self.has_joined:
                session.send("hold")
                self.keys = [row.key for row in session.rows if row.state != status.STOPPED]
            else:
                session.send("up", **request, env=app_copy.environment(), follow=None if follow else [])
            session.wait(lambda: True)
            if not (self.has_joined and session.is_ending):
                return session
            session.wait()
            session.close()

    def _prepare(self) -> None:
        """Before a new runner starts. Raises SwitchError if the names are taken."""
        plan, record = self.plan, self.state.read()
        if record is None or record.digest != plan.digest:
            record = Record(plan.name, plan.file)
        seen = self._observe()
        if any(program.managed for program in seen.own(plan.digest)):
            complain(f"the last runner of {plan.name} was killed: stopping the parts that it left", 0)
            app_stop.stop_leftovers(self.state, record, None, STOP_TIMEOUT)
            seen = self._observe()
        self._check(seen, distributed=self._distributed)
        state.prune(self.state.run_dir, os.environ)

    def _may_join(self, session: Session, *, check: bool) -> bool:
        """False after it has waited for a runner that was exiting. Raises SwitchError if it is another folder's."""
        self.is_quiet = True
        session.send("watch")
        session.wait(lambda: not session.is_ending)
        self.is_quiet = False
        if session.is_closed:
            session.close()
            return False
        if session.file != self.plan.file:
            raise SwitchError(
                f"the name {self.plan.name} is in use by {session.file}: give this copy another name with --as NAME, "
                "or stop that one"
            )
        if check:
            record = self.state.read()
            self._check(self._observe(), distributed=self._distributed or not (record and record.distributed))
        return True

    def _observe(self) -> observation.Observation:
        return observation.observe(self.state.run_dir, self.plan.digest, observation.names_of(self.plan))

    def _check(self, seen: observation.Observation, *, distributed: bool) -> None:
        if problem := observation.conflict(self.plan, seen, distributed=distributed):
            raise SwitchError(problem)
        others = {program.label: program.pid for program in seen.own(self.plan.digest) if not program.managed}
        for key in [key for key in self.keys if self.plan.parts[key].label in others]:
            pid = others[self.plan.parts[key].label]
            if key in self._restart:
                raise SwitchError(f"{key} was started by systemd or `appswitch app exec` (pid {pid}): restart it there")
            complain(f"{key} runs already, by systemd or `appswitch app exec` (pid {pid})", 0)
            self.keys.remove(key)

    def wait_until_settled(self, timeout: float) -> int:
        """Returns the number of the signal that interrupted it, or 0."""
        session, caught = self.session, []

        def interrupt(number: int, _: object) -> None:
            caught.append(number)
            session.send("watch")  # its answer ends the wait

        with _Handlers(interrupt, _INTERRUPTS):
            session.wait(lambda: bool(caught) or not status.unsettled(session.rows, self.keys), timeout)
        return caught[0] if caught else 0

    def report_problems(self, timeout: float) -> bool:
        """Returns whether there are any."""
        session = self.session
        if session.is_closed and not session.has_ended:
            raise _runner_died(self.state)
        rows = [row for row in session.rows if row.key in self.keys]
        self.errors.failures(rows)
        late = status.unsettled(rows, self.keys)
        for row in rows:
            if row in late:
                complain(f"{row.name} is not ready after {timeout:g}s: {row.state}, {row.detail or 'no output yet'}", 1)
            elif not row.is_good and not row.has_failed:
                complain(f"{row.name} is {row.state}" + (f": {row.detail}" if row.detail else ""), 1)
        return not all(row.is_good for row in rows)

    def release(self) -> None:
        """If the application runs only for this command, stop it and wait for that."""
        session, began = self.session, time.monotonic()

        def kill(*_: object) -> None:
            if session.is_ending and time.monotonic() - began > _REPEAT_DELAY:
                session.send("down", keys=None, timeout=0)

        with _Handlers(kill, _INTERRUPTS):
            session.send("release")
            session.wait(lambda: not session.is_ending)
        if session.is_closed and not session.has_ended:
            app_stop.stop_without_runner(self.state, None, STOP_TIMEOUT)


def _in_background(start: _Start, timeout: float, *, keep_always: bool = True) -> int:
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
            return complain(
                f"the rest of {start.plan.name} keeps running: see `appswitch app ps`, `logs` and `down`", 1
            )
    return int(has_problems)


def _in_foreground(start: _Start) -> int:
    printer, plan = Printer(start.names, 1), start.plan
    links = (url(plan.parts[key].host, port) for key in start.keys for port in plan.parts[key].opens)
    unshown = "".join(f"{link}\n" for link in dict.fromkeys(links))
    interrupted: list[float] = []

    def show(_: str, lines: list[Line]) -> None:
        nonlocal unshown
        printer.write(unshown)
        printer.lines(lines)
        unshown = ""

    def interrupt(*_: object) -> None:
        interrupted.append(time.monotonic())
        session.send("down", keys=None, timeout=0 if interrupted[-1] - interrupted[0] > _REPEAT_DELAY else STOP_TIMEOUT)
        if len(interrupted) == 1 and os.isatty(2):
            start.errors.write("\nappswitch: stopping; press Ctrl-C again to kill\n")

    with closing(start.open(show, follow=True)) as session, _Handlers(interrupt, _INTERRUPTS):
        show("", [])
        session.wait()
    if not session.has_ended:
        app_stop.stop_without_runner(start.state, None, STOP_TIMEOUT)
        raise _runner_died(start.state)
    start.errors.failures(session.rows)
    failed = any(row.has_failed or row.state == status.BLOCKED for row in session.rows)
    return max(int(failed), app_stop.report_survivors(session.survivors))


def _run_to_end(argv: list[str], env: dict[str, str]) -> int:
    """As a shell would: the terminal's signals reach the command by themselves, and others are passed on."""

    def unless_ignored(*numbers: int) -> list[int]:
        return [number for number in numbers if signal.getsignal(number) != signal.SIG_IGN]

    with _Handlers(lambda *_: None, unless_ignored(signal.SIGINT, signal.SIGQUIT)):
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        child = subprocess.Popen(argv, env=env, close_fds=False)
        with _Handlers(lambda number, _: child.send_signal(number), unless_ignored(signal.SIGTERM, signal.SIGHUP)):
            code = child.wait()
    return code if code >= 0 else 128 - code


def _runner_died(copy: StateDir) -> SwitchError:
    return SwitchError(
        f"the runner of {copy.name} was killed or has crashed (see {copy.runner_log}): `appswitch app up` starts anew"
    )


class _Handlers:
    """Handles these signals inside a `with`."""

    def __init__(self, handler: Callable[[int, object], object], numbers: Collection[int]) -> None:
        self._handler = handler
        self._before = {number: signal.getsignal(number) for number in numbers}

    def __enter__(self) -> None:
        for number in self._before:
            signal.signal(number, self._handler)

    def __exit__(self, *_: object) -> None:
        for number, before in self._before.items():
            signal.signal(number, before)
