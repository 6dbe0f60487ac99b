"""Applies a `CopyChange`: stops what it replaces, asks the runner to start the parts, and waits until they are ready.

The runner is spawned if none is up. A program is `managed` if a runner has started it.
"""

import os
import signal
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from enum import Enum, auto
from functools import partial

from appswitch.app import delegate, gradle, status
from appswitch.app.copy import deploy, docker, host_ports, planning, preparation, stopping, switches
from appswitch.app.copy.choices import Intent
from appswitch.app.copy.compare import CopyChange
from appswitch.app.copy.deploy import DeployOptions
from appswitch.app.copy.locate import Copy
from appswitch.app.copy.placement import name_in_use_error, pass_on_focus
from appswitch.app.keyboard import describe_terminal
from appswitch.app.logs import LogLine
from appswitch.app.output import Printer
from appswitch.app.parts import diagnosis, readiness
from appswitch.app.runner import server
from appswitch.app.session import Session, connect_or_lock
from appswitch.app.store import earlier_files
from appswitch.app.store.state import RunStatus, StateDir
from appswitch.control.errors import SwitchError
from appswitch.linux.process import procfs
from appswitch.util.text.diagnostics import print_stderr, warn

#: A signal repeated within this many seconds is not a second Ctrl-C: npm and timeout(1) forward a duplicate.
REPEAT_DELAY = 0.25
INTERRUPTS = (signal.SIGINT, signal.SIGTERM)


class Phase(Enum):
    """How far `StartRequest.open` has come. It begins again whenever the runner that it has found turns out to exit.

    CONNECTING -> SENDING      no runner was up, so one was spawned
    CONNECTING -> CHECKING     a runner is up
    CHECKING   -> SENDING      that runner has this application, and no name is in conflict
    CHECKING   -> CONNECTING   it has exited
    CHECKING   -> WAITING      its sandbox or its Docker differs, so it was told to stop
    SENDING    -> ACCEPTED     the runner has replied
    SENDING    -> WAITING      a runner that was already up has begun to exit meanwhile
    WAITING    -> CONNECTING   it has exited
    """

    CONNECTING = auto()
    CHECKING = auto()
    SENDING = auto()
    WAITING = auto()
    ACCEPTED = auto()


def remember_choices(copy: Copy, change: CopyChange) -> None:
    """Store the options of `up` for later commands, and say which are in effect. Raises SwitchError."""
    plan, directory = change.plan, change.placement.state
    copy.confiner.save(plan.name)
    host_ports.remember(copy, plan, directory)
    docker.remember(copy, plan)
    preparation.remember(copy)
    if not directory.has_runner() and (warning := gradle.shared_home_warning(plan, planning.environment())):
        warn(warning)


class StartRequest:
    """The request to a runner for one change. That of `app run` leaves a running copy as it is.

    `after` is an open request of the same command, which sustains the copy until this one does.
    """

    def __init__(self, change: CopyChange, options: DeployOptions, *, after: StartRequest | None = None) -> None:
        self._after = after
        self.plan = plan = change.plan
        self.keys = list(change.keys)
        self._options = options._replace(numbers=change.numbers)
        self._distributed = change.distributed
        self._restart = list(change.restart)
        self._spares_others = bool(change.restart)  # `up` adds to `_restart` too, but replaces every changed part
        self._for_command = change.intent is Intent.RUN
        self._starting = change.starting()
        self._placement = change.placement
        self.state = change.placement.state
        self.names = [name for key in self.keys for name in plan.parts[key].instance_names]
        self.errors = Printer(self.names, 2)
        self.has_joined = False  # whether a runner was already up
        self.is_quiet = False  # whether its log lines are currently suppressed
        self.session: Session

    def open(
        self,
        on_lines: Callable[[str, list[LogLine]], None],
        *,
        follow: Sequence[str] | None = (),
        is_attached: bool = False,
        outlives_foreground: bool = False,
    ) -> Session:
        """Stop the replaced copies, send the request to a runner, spawning one if needed, and return the session.

        `on_lines` receives the output of the parts in `follow`, or of all parts if that is None. Unless the command
        `is_attached`, a sandbox's runner stays when all parts have ended, so that they can be restarted from inside.
        `outlives_foreground` keeps even a copy that another command runs in its foreground, if this one is cut off.
        """

        def forward_lines(key: str, lines: list[LogLine]) -> None:
            if not self.is_quiet:
                on_lines(key, lines)

        if not (self._for_command and self.state.has_runner()):
            self._placement.host_parts.check(self.keys)
        if self._placement.replaced:  # nothing is stopped for a copy that cannot start
            self._check_names(self._placement.without_replaced(self._ask_switch()), distributed=self._distributed)
        self._placement.make_room()
        phase = Phase.CONNECTING
        while phase is not Phase.ACCEPTED:
            match phase:
                case Phase.CONNECTING:
                    phase = self._connect(forward_lines)
                case Phase.CHECKING:
                    phase = self._check_runner()
                case Phase.SENDING:
                    detach = outlives_foreground or not (is_attached or self._for_command or self.has_joined)
                    phase = self._send(follow, linger=not is_attached, detach=detach)
                case Phase.WAITING:
                    phase = self._wait_for_exit()
        self._placement.close()
        if self._after:
            self._after.session.close()
        return self.session

    def _connect(self, on_lines: Callable[[str, list[LogLine]], None]) -> Phase:
        """Open a session with the copy's runner, and spawn that if none is up."""
        socket_or_lock = connect_or_lock(self.state)
        self.has_joined = not isinstance(socket_or_lock, int)
        if isinstance(socket_or_lock, int):
            with open(socket_or_lock, "rb"):  # no runner is up, and this is its lock; the block closes our copy
                delegate.decline()
                switches.check_not_nested()  # the runner of the caller's own copy has just exited
                self._prepare()
                try:
                    earlier_files.remove_origin(self.state.path)
                    socket_or_lock = server.spawn(self.state, socket_or_lock, self.plan)
                except OSError as error:
                    raise self.state.unusable_error(error) from None
        self.session = Session(self.state, socket_or_lock, on_lines)
        return Phase.CHECKING if self.has_joined else Phase.SENDING

    def _send(self, follow: Sequence[str] | None, *, linger: bool, detach: bool) -> Phase:
        """Send the request, and wait for the runner's reply."""
        session = self.session
        if self._for_command and self.has_joined:
            session.send("hold")  # keeps the copy up while the command runs
            self.keys = deploy.keys_to_await(session)
        else:
            self._placement.save(self.keys)
            planning.create_folders(self.plan, self.keys)
            send = partial(
                session.send,
                "up",
                plan=self.plan.to_json(),
                named_fields=self.plan.named_fields(),
                docker=self.plan.docker and self.plan.docker._asdict(),
                for_command=self._for_command,
                start=self.keys,
                restart=self._restart,
                spares_others=self._spares_others,
                env=planning.environment_in(self.plan, self.state),
                distributed=self._distributed,
                terminal=describe_terminal(),
                follow=follow,
                linger=linger,
                detach=detach,
                **self._options.request_fields(),
            )
            deploy.send_in_turn(session, send, self._options.timeout, on_wait=self._placement.close)
            self._placement.save_accepted(self._starting)
        session.wait(lambda: True)  # for the reply
        return Phase.WAITING if self.has_joined and session.is_ending else Phase.ACCEPTED

    def _wait_for_exit(self) -> Phase:
        self.session.wait()
        self.session.close()
        return Phase.CONNECTING

    def _prepare(self) -> None:
        """Stop what a killed runner has left, before a new one starts. Raises SwitchError if the names are taken."""
        plan = self.plan
        saved = self.state.read()
        if saved is None or saved.digest != plan.digest:
            saved = RunStatus(plan.name, plan.file)
        observed = self._ask_switch()
        was_killed = saved.is_of_this_boot and not saved.ended and any(row.pid for row in saved.parts)
        if was_killed or any(program.managed for program in observed.own_programs(plan.digest)):
            print_stderr(f"the last runner of {plan.name} was killed: stopping the parts that it left")
            stopping.stop_leftovers(self.state, saved, None, timeout=None)
            observed = self._ask_switch()
        self._check_conflicts(observed, distributed=self._distributed)
        stopping.stop_containers(self.state, None, unless=plan.docker)
        self._placement.prune()

    def _check_runner(self) -> Phase:
        """Check that the existing runner can be used. If it is exiting, wait for that.

        Raises SwitchError if it runs another application file under this name.
        """
        session = self.session
        self.is_quiet = True
        session.send("watch")  # requests the current states
        session.wait(lambda: not session.is_ending)
        self.is_quiet = False
        if session.is_closed:
            session.close()
            return Phase.CONNECTING
        if session.file != self.plan.file:
            raise name_in_use_error(self.plan.name, session.file)
        if not self._for_command and session.sandbox_digest != self.plan.sandbox_digest:
            deploy.check_no_step_runs(self.plan, session.rows)
            self._stop_runner("its sandbox has changed")
            return Phase.WAITING
        if session.docker_digest != self.plan.docker_digest:
            if self._for_command:
                raise SwitchError(f"another command has just changed the Docker of {self.plan.name}: try again")
            deploy.check_no_step_runs(self.plan, session.rows)
            self._stop_runner("its Docker has changed")
            return Phase.WAITING
        if not self._for_command:
            observed = self._ask_switch()
            self._check_conflicts(observed, distributed=self._distributed or not session.is_distributed)
            rows = (diagnosis.diagnose_instance(row, self.plan.digest, observed) for row in session.rows)
            if lost := [row.key for row in rows if row.state == status.DISCONNECTED and row.key in self.keys]:
                print_stderr(f"restarting the parts that have lost their switch: {', '.join(dict.fromkeys(lost))}")
                self._restart += lost
            if stale := self._parts_without_folder():
                print_stderr(f"restarting the parts whose folder was removed and made again: {', '.join(stale)}")
                self._restart += stale
        return Phase.SENDING

    def _stop_runner(self, reason: str) -> None:
        """Tell the runner to stop, and keep its focus for the next one."""
        switches.check_not_nested()
        print_stderr(f"stopping {self.plan.name} first, because {reason}")
        pass_on_focus(self.state.run_dir, self.plan.digest, self.plan.digest)
        self.session.send_down(None)

    def _parts_without_folder(self) -> list[str]:
        """Return the keys of the requested parts that run in an earlier folder at the path of their own."""
        folders = {}
        for row in self.session.rows:
            with suppress(OSError):
                if row.pid and row.key in self.keys:
                    folders[row.key] = os.readlink(f"/proc/{row.pid}/cwd")
        return [key for key, folder in folders.items() if folder == self.plan.parts[key].folder + procfs.DELETED]

    def _ask_switch(self) -> readiness.Observation:
        return readiness.observe(self.state.run_dir, self.plan.digest, readiness.names_of(self.plan))

    def _check_names(self, observed: readiness.Observation, *, distributed: bool) -> None:
        """Raise SwitchError if the application's names are in use."""
        if problem := readiness.name_conflict(self.plan, observed):
            raise SwitchError(problem)
        if not distributed and (elsewhere := readiness.names_on_other_hosts(self.plan, observed)):
            name, hosts = next(iter(elsewhere.items()))
            advice = "add parts to it with `appswitch app up --only PART`"
            if self._for_command:
                advice = f"run the command in it with `appswitch run --name {name} -- CMD`"
            raise SwitchError(
                f"{name} already runs on {', '.join(hosts)}: {advice}, or give this copy another name with --as NAME"
            )

    def _check_conflicts(self, observed: readiness.Observation, *, distributed: bool) -> None:
        """Like `_check_names`, and skip the parts that run without the runner."""
        self._check_names(observed, distributed=distributed)
        programs = observed.own_programs(self.plan.digest)
        unmanaged = {program.label: program.pid for program in programs if not program.managed}
        for key in [key for key in self.keys if self.plan.parts[key].label in unmanaged]:
            pid = unmanaged[self.plan.parts[key].label]
            if key in self._restart:
                raise SwitchError(f"{key} was started by systemd or `appswitch app exec` (pid {pid}): restart it there")
            print_stderr(f"{key} runs already, by systemd or `appswitch app exec` (pid {pid})")
            self.keys.remove(key)

    def wait_until_settled(self) -> int:
        """Wait until the parts are ready or have failed. Return the signal that interrupted the wait, or 0."""
        return wait_or_interrupt(self.session, self.keys, self._options)

    def report_problems(self) -> bool:
        """Print the parts that have failed or are not ready, and return whether there are any."""
        session = self.session
        if session.is_closed and not session.has_ended:
            raise runner_died_error(self.state)
        if session.warning:
            warn(session.warning)
        observed = None
        with suppress(SwitchError):
            observed = self._ask_switch()
        own_rows = self._options.own_rows(session.rows, self.keys)
        rows = [diagnosis.diagnose_instance(row, self.plan.digest, observed) for row in own_rows]
        progress = status.DeployStatus() if self._for_command else session.deploy
        return deploy.print_problems(self.errors, rows, progress, self._options.timeout)

    def release(self) -> None:
        """Stop the application and wait for it, if it runs only for this command. Another Ctrl-C kills it."""
        session = self.session
        started_at = time.monotonic()

        def kill(*_: object) -> None:
            if session.is_ending and time.monotonic() - started_at > REPEAT_DELAY:
                session.send_down(None, timeout=0)

        with handling_signals(kill, INTERRUPTS):
            session.send("release")
            session.wait(lambda: not session.is_ending)
        if session.is_closed and not session.has_ended:  # the runner was killed
            stopping.stop_without_runner(self.state, None, timeout=None)


def wait_or_interrupt(session: Session, keys: Collection[str], options: DeployOptions) -> int:
    """Wait for a deploy, and halt it at Ctrl-C. Return the signal that interrupted the wait, or 0."""
    caught = []

    def on_interrupt(signum: int, _: object) -> None:
        caught.append(signum)
        session.send("watch")  # the reply wakes up the wait

    with handling_signals(on_interrupt, INTERRUPTS):
        deploy.wait(session, keys, options, lambda: bool(caught))
    if caught:
        deploy.print_outdated(options.own_rows(session.rows, keys), session.deploy)
    return caught[0] if caught else 0


def runner_died_error(copy: StateDir) -> SwitchError:
    return SwitchError(
        f"the runner of {copy.name} was killed or has crashed (see {copy.runner_log}): `appswitch app up` restarts it"
    )


@contextmanager
def handling_signals(handler: Callable[[int, object], object], signums: Collection[int]) -> Iterator[None]:
    """Install one handler for several signals, and restore the previous handlers afterwards."""
    previous = {signum: signal.signal(signum, handler) for signum in signums}
    try:
        yield
    finally:
        for signum, previous_handler in previous.items():
            signal.signal(signum, previous_handler)
