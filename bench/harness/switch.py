"""A private switch (the AppSwitch daemon) for a benchmark. The tests' fixture starts, queries and stops it."""

import os
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from operator import sub
from pathlib import Path
from typing import Any, NamedTuple

import support.switch
from appswitch.linux.process import procfs
from appswitch.trap.tracer import PROCESS_NAME
from support.command import installed_command
from support.modes import MYSELF, Mode
from support.program import Program

from .cpu import process_times
from .procs import Unavailable, brief, until

TAG = "group=bench"


def command() -> str:
    """Return the `appswitch` executable: $APPSWITCH, or else the one next to this interpreter."""
    return os.environ.get("APPSWITCH") or str(installed_command())


class ProcessorTime(NamedTuple):
    """The seconds that processes have run, and their clock ticks in user mode and in the kernel."""

    seconds: float
    user_ticks: float
    system_ticks: float


def _processor_time(pid: int) -> ProcessorTime:
    return ProcessorTime(process_times(pid).running, *procfs.stat_numbers(pid, 14, 15))


@dataclass
class Switch:
    """A switch with a private run directory, running inside `with`. `cpu` pins all its processes to one CPU.

    `without` names the features to disable (APPSWITCH_WITHOUT), and `options` are those of `up`. `enter` is the
    command prefix that leads into the switch's namespaces. `user` owns the switch and its programs, if that is given.
    Each program gets the `run_options`. Its methods raise Unavailable if the switch does not answer.
    """

    run_dir: Path
    cpu: int | None = None
    without: str = ""
    options: Sequence[str] = ()
    enter: Sequence[str] = ()
    user: int | None = None
    executable: str = field(default_factory=command)
    run_options: Sequence[str] = ()

    @property
    def env(self) -> Mapping[str, str]:
        """The environment variables that direct a command to this switch."""
        return {"APPSWITCH_RUN_DIR": str(self.run_dir), "APPSWITCH_WITHOUT": self.without}

    @property
    def prefix(self) -> list[str]:
        """The words that run a command in the switch's namespaces, as its user."""
        if self.user is None:
            return [*self.enter]
        ids = [f"--reuid={self.user}", f"--regid={self.user}", "--clear-groups"]
        return [*self.enter, "setpriv", *ids, "--pdeathsig=keep", "env", "--chdir=/", f"HOME={self.run_dir.parent}"]

    def __enter__(self) -> Switch:
        self._fixture = _Fixture(self)
        try:
            with _or_unavailable("`appswitch up` failed"):
                self._fixture.up(*self.options)
        except BaseException:
            self._fixture.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        with _or_unavailable("the switch did not stop cleanly"):
            self._fixture.close()

    def status(self) -> dict[str, Any]:
        """Return the result of `appswitch status -o json`."""
        with _or_unavailable("`appswitch status` failed"):
            return dict(self._fixture.ask("status"))

    def token(self) -> str:
        """Return the token with which another switch joins this one's cluster."""
        with _or_unavailable("`appswitch token` failed"):
            return str(self._fixture.cli("token")).strip()

    def pids(self) -> dict[int, str]:
        """Return the role of each of the switch's processes, by pid."""
        return {row["pid"]: row["role"] for row in self.status()["processes"]}

    def tracers(self) -> list[int]:
        """Return the pids of its programs' tracers, which `status` does not list."""
        with _or_unavailable("`appswitch ps` failed"):
            commands = [[f"{PROCESS_NAME} {row['pid']}"] for row in self._fixture.ask("ps")]
        return [pid for pid in procfs.processes() if procfs.command(pid)[:1] in commands]

    def times(self) -> dict[int, ProcessorTime]:
        """Return the processor time of each of its processes and of its programs' tracers, by pid."""
        times = {pid: _processor_time(pid) for pid in self.pids()}
        for pid in self.tracers():
            with suppress(Unavailable, OSError):  # a tracer exits when no process needs it
                times[pid] = _processor_time(pid)
        return times

    def time_since(self, before: Mapping[int, ProcessorTime]) -> ProcessorTime:
        """Return the processor time that it has used since a call of `times`."""
        # An idle worker may have exited, and another one started.
        spent = [map(sub, now, before.get(pid, (0, 0, 0)), strict=True) for pid, now in self.times().items()]
        return ProcessorTime(*map(sum, zip(*spent, strict=True)))

    def run(
        self, *argv: str, name: str | None = None, transport: str = "auto", options: Sequence[str] = ()
    ) -> list[str]:
        """Return the command line that runs a program under this switch. A server needs a `name` to be found."""
        options = ["--transport", transport, *self.run_options, *options]
        return [*self.prefix, *self._fixture.command_line(argv, name=name, tags=[TAG], options=options)]

    def wait_service(self, name: str, server: subprocess.Popen[bytes]) -> None:
        """Wait until the service table lists `name`. Raises Unavailable if the server exits first."""

        def is_listed() -> bool:
            if server.poll() is not None:
                raise Unavailable(f"the server {name} ended before it listened")
            return bool(self._services(name))

        until(is_listed, f"the row of {name} in `appswitch services`", 15.0, pause=0.1)

    def address(self, name: str) -> str:
        """Return the virtual IP of a service that `wait_service` has seen."""
        for row in self._services(name):
            return str(row["vip"])
        raise Unavailable(f"`appswitch services` does not show {name}")

    def _services(self, name: str) -> list[support.switch.Row]:
        with _or_unavailable("`appswitch services` failed"):
            return self._fixture.services(name)


class _Fixture(support.switch.Switch):
    """The tests' switch, with a benchmark's run directory, namespaces and CPU."""

    def __init__(self, switch: Switch) -> None:
        super().__init__(Mode("bench", MYSELF, MYSELF), lambda _: Path(switch.executable))
        self.run_dir = switch.run_dir
        self._switch = switch

    def environment(self) -> dict[str, str]:
        # Its clusters are unencrypted. The previous release, which some benchmarks compare, knows only this variable.
        return {**os.environ, "APPSWITCH_SECURE": "false", **self._switch.env}

    def start(self, argv: Sequence[str], *arguments: Any, **keywords: Any) -> Program:
        pin = [] if self._switch.cpu is None else ["taskset", "--cpu-list", str(self._switch.cpu)]
        return super().start([*pin, *self._switch.prefix, *argv], *arguments, **keywords)

    def _down(self) -> list[str]:
        """Stop the switch, and report nothing as left over, because its programs may still run."""
        if self.is_up():
            self.control("down", "--force")
        return []

    def _remove_leftovers(self) -> list[str]:
        """Leave the programs to the `Procs` that started them."""
        return []


@contextmanager
def _or_unavailable(what: str) -> Iterator[None]:
    """Turn a failed check of the fixture into Unavailable."""
    try:
        yield
    except AssertionError as error:
        raise Unavailable(f"{what}: {brief(str(error))}") from error


def context_switches(pids: Sequence[int]) -> int:
    """Return the total voluntary and involuntary context switches of all threads of these processes.

    Unlike querying the switch, reading /proc does not wake it. Raises Unavailable if a process is gone.
    """
    total = 0
    for pid in pids:
        try:
            for status in Path(f"/proc/{pid}/task").glob("*/status"):
                for line in status.read_text().splitlines():
                    if line.startswith(("voluntary_ctxt_switches:", "nonvoluntary_ctxt_switches:")):
                        total += int(line.split()[1])
        except OSError as error:
            raise Unavailable(f"process {pid} of the switch ended during the measurement") from error
        if not Path(f"/proc/{pid}").exists():
            raise Unavailable(f"process {pid} of the switch ended during the measurement")
    return total


def pss_kib(pids: Sequence[int]) -> int:
    """Return the total proportional set size of these processes in KiB (/proc/PID/smaps_rollup)."""
    total = 0
    for pid in pids:
        try:
            lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
        except OSError as error:
            raise Unavailable(f"the memory of process {pid} cannot be read: {error.strerror}") from error
        total += sum(int(line.split()[1]) for line in lines if line.startswith("Pss:"))
    return total
