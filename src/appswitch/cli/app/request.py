"""One request to a copy's runner to start parts: the checks before it, and the wait for them."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress

from appswitch.app import diagnosis, readiness, state, status
from appswitch.app.logs import LogLine
from appswitch.app.plan import Plan
from appswitch.app.process_tree import STOP_TIMEOUT
from appswitch.app.runner import server
from appswitch.app.session import Session, connect_or_lock
from appswitch.app.state import CopyRecord, StateDir
from appswitch.cli.app import copy as app_copy
from appswitch.cli.app import stop
from appswitch.cli.app.output import Printer
from appswitch.cli.main import complain, warn
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir

#: Seconds. npm and timeout(1) pass on a signal that also came directly, which is no second Ctrl-C.
REPEAT_DELAY = 0.25
INTERRUPTS = (signal.SIGINT, signal.SIGTERM)


class Start:
    """`keys`: the parts to start. `restart`: those to stop first. `for_command`: a running copy stays as it is."""

    def __init__(
        self,
        run_dir: RunDir,
        plan: Plan,
        keys: list[str],
        *,
        distributed: bool,
        restart: Sequence[str] = (),
        for_command: bool = False,
    ) -> None:
        self.plan, self.keys, self._distributed, self._restart = plan, keys, distributed, list(restart)
        self._for_command = for_command
        self.state = StateDir(run_dir, plan.name, os.environ)
        self.names = [name for key in keys for name in plan.parts[key].instance_names]
        self.errors = Printer(self.names, 2)
        #: Whether a runner was up already, and whether its notes are no longer shown.
        self.has_joined = self.is_quiet = False
        self.session: Session

    def open(self, on_lines: Callable[[str, list[LogLine]], None], *, follow: Sequence[str] | None = ()) -> Session:
        """Send the request to the copy's runner, or to a new one. `follow`: whose output to get; None for all."""

        def show(key: str, lines: list[LogLine]) -> None:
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
                        raise self.state.unusable_error(error) from None
            session = self.session = Session(self.state, found, show)
            if self.has_joined and not self._may_join(session):
                continue
            request = {
                "plan": self.plan,
                "start": self.keys,
                "restart": self._restart,
                "distributed": self._distributed,
            }
            if self._for_command and self.has_joined:
                session.send("hold")
                self.keys = [row.key for row in session.rows if row.state != status.STOPPED]
            else:
                session.send("up", **request, env=app_copy.environment(), follow=follow)
            session.wait(lambda: True)
            if not (self.has_joined and session.is_ending):
                return session
            session.wait()
            session.close()

    def _prepare(self) -> None:
        """Before a new runner starts. Raises SwitchError if the names are taken."""
        plan, record = self.plan, self.state.read()
        if record is None or record.digest != plan.digest:
            record = CopyRecord(plan.name, plan.file)
        seen = self._observe()
        was_killed = record.is_of_this_boot and not record.ended and any(row.pid for row in record.parts)
        if was_killed or any(program.managed for program in seen.own_programs(plan.digest)):
            complain(f"the last runner of {plan.name} was killed: stopping the parts that it left", 0)
            stop.stop_leftovers(self.state, record, None, STOP_TIMEOUT)
            seen = self._observe()
        self._check(seen, distributed=self._distributed)
        state.prune(self.state.run_dir, os.environ)

    def _may_join(self, session: Session) -> bool:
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
        if not self._for_command:
            seen = self._observe()
            self._check(seen, distributed=self._distributed or not session.is_distributed)
            rows = (diagnosis.diagnose_instance(row, self.plan.digest, seen) for row in session.rows)
            if lost := [row.key for row in rows if row.state == status.DISCONNECTED and row.key in self.keys]:
                complain(f"restarting the parts that have lost their switch: {', '.join(dict.fromkeys(lost))}", 0)
                self._restart += lost
        return True

    def _observe(self) -> readiness.Observation:
        return readiness.observe(self.state.run_dir, self.plan.digest, readiness.names_of(self.plan))

    def _check(self, seen: readiness.Observation, *, distributed: bool) -> None:
        if problem := readiness.name_conflict(self.plan, seen):
            raise SwitchError(problem)
        for name, hosts in () if distributed else readiness.names_on_other_hosts(self.plan, seen).items():
            advice = (
                f"run the command in it with `appswitch run --name {name} -- CMD`"
                if self._for_command
                else "add parts to it with `appswitch app up --only PART`"
            )
            raise SwitchError(
                f"{name} already runs on {', '.join(hosts)}: {advice}, or give this copy another name with --as NAME"
            )
        others = {program.label: program.pid for program in seen.own_programs(self.plan.digest) if not program.managed}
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

        with Handlers(interrupt, INTERRUPTS):
            session.wait(lambda: bool(caught) or not status.unsettled(session.rows, self.keys), timeout)
        return caught[0] if caught else 0

    def report_problems(self, timeout: float) -> bool:
        """Returns whether there are any."""
        session = self.session
        if session.is_closed and not session.has_ended:
            raise runner_died(self.state)
        if session.warning:
            warn(session.warning)
        seen = None
        with suppress(SwitchError):
            seen = self._observe()
        rows = [
            diagnosis.diagnose_instance(row, self.plan.digest, seen) for row in session.rows if row.key in self.keys
        ]
        self.errors.failures(rows)
        late = status.unsettled(rows, self.keys)
        for row in rows:
            if row in late:
                detail = f"waiting {row.detail}" if row.state == status.WAITING else row.detail or row.state
                complain(f"{row.name} is not ready after {timeout:g}s: {detail}", 1)
            elif not row.is_ok and not row.has_failed:
                complain(f"{row.name} is {row.state}" + (f": {row.detail}" if row.detail else ""), 1)
        return not all(row.is_ok for row in rows)

    def release(self) -> None:
        """If the application runs only for this command, stop it and wait for that."""
        session, began = self.session, time.monotonic()

        def kill(*_: object) -> None:
            if session.is_ending and time.monotonic() - began > REPEAT_DELAY:
                session.send("down", keys=None, timeout=0)

        with Handlers(kill, INTERRUPTS):
            session.send("release")
            session.wait(lambda: not session.is_ending)
        if session.is_closed and not session.has_ended:
            stop.stop_without_runner(self.state, None, STOP_TIMEOUT)


def runner_died(copy: StateDir) -> SwitchError:
    return SwitchError(
        f"the runner of {copy.name} was killed or has crashed (see {copy.runner_log}): `appswitch app up` starts anew"
    )


class Handlers:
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
