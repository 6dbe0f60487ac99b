"""Starts a private switch (the AppSwitch daemon) for a benchmark, and controls it only through its command line."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Any

from .procs import Procs, Unavailable, brief, until

TAG = "group=bench"
#: A user and group ID that Debian leaves unused.
ORDINARY_USER = 64123


def command() -> str:
    """Return the `appswitch` executable: $APPSWITCH, or else the one next to this interpreter."""
    return os.environ.get("APPSWITCH") or str(Path(sys.executable).with_name("appswitch"))


@dataclass
class Switch:
    """A switch with a private run directory, running inside `with`. `cpu` pins all its processes to one CPU.

    `without` names the features to disable (APPSWITCH_WITHOUT), and `options` are those of `up`. `enter` is the
    command prefix that leads into the switch's namespaces. `user` owns the switch and its programs, if that is given.
    """

    procs: Procs
    run_dir: Path
    cpu: int | None = None
    without: str = ""
    options: Sequence[str] = ()
    enter: Sequence[str] = ()
    user: int | None = None
    executable: str = field(default_factory=command)
    _start_times: dict[int, int] = field(default_factory=dict)

    @property
    def env(self) -> Mapping[str, str]:
        """The environment variables that direct a command to this switch."""
        return {"APPSWITCH_RUN_DIR": str(self.run_dir), "APPSWITCH_WITHOUT": self.without}

    @property
    def _cli(self) -> list[str]:
        if self.user is None:
            return [self.executable]
        ids = [f"--reuid={self.user}", f"--regid={self.user}", "--clear-groups"]
        return ["setpriv", *ids, "--pdeathsig=keep", "env", "--chdir=/", f"HOME={self.run_dir.parent}", self.executable]

    def __enter__(self) -> Switch:
        log = self.run_dir.with_suffix(".log")
        argv = [*self.enter, *self._cli, "up", *self.options]
        up = self.procs.spawn(argv, out=log, err=log, env=self.env, cpu=self.cpu)

        def ready() -> bool:
            if up.poll():
                raise Unavailable(f"`appswitch up` failed: {brief(log.read_text(errors='replace'))}")
            try:
                self.status()
            except Unavailable:
                return False
            return True

        try:
            until(ready, "an answer from the switch", 15.0, pause=0.1)
        except BaseException:
            self._down()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, exc: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._down()

    def _down(self) -> None:
        try:
            self.procs.run([*self._cli, "down", "--force"], seconds=15.0, env=self.env)
        except Unavailable:
            pass
        # Kill any process that `down` left. The start time guards against a reused pid.
        for pid, started_at in self._start_times.items():
            if _start_time(pid) == started_at:
                try:
                    os.kill(pid, signal.SIGKILL)
                except ProcessLookupError:
                    pass
        self._start_times.clear()

    def status(self) -> dict[str, Any]:
        """Return the result of `appswitch status -o json`. Raises Unavailable if the switch does not answer."""
        text = self.procs.run([*self._cli, "status", "-o", "json"], seconds=10.0, env=self.env)
        try:
            answer = json.loads(text)
            pids = [int(row["pid"]) for row in answer.get("processes", [])]
        except (ValueError, TypeError, KeyError, AttributeError) as error:
            raise Unavailable("`appswitch status -o json` did not print what was expected") from error
        for pid in pids:
            started_at = _start_time(pid)
            if started_at is not None:
                self._start_times.setdefault(pid, started_at)
        result: dict[str, Any] = answer
        return result

    def token(self) -> str:
        """Return the token with which another switch joins this one's cluster."""
        return self.procs.run([*self._cli, "token"], seconds=10.0, env=self.env).strip()

    def pids(self) -> dict[int, str]:
        """Return the role of each of the switch's processes, by pid."""
        rows = self.status().get("processes") or []
        found = {int(row["pid"]): str(row.get("role", "?")) for row in rows}
        if not found:
            raise Unavailable("`appswitch status` does not tell the switch's processes")
        return found

    def run(
        self, *argv: str, name: str | None = None, transport: str = "auto", options: Sequence[str] = ()
    ) -> list[str]:
        """Return the command line that runs a program under this switch. A server needs a `name` to be found."""
        identity = ["--name", name] if name else []
        return [
            *self.enter,
            *self._cli,
            "run",
            *identity,
            "--tag",
            TAG,
            "--transport",
            transport,
            *options,
            "--",
            *argv,
        ]

    def wait_service(self, name: str, server: subprocess.Popen[bytes]) -> None:
        """Wait until the service table lists `name`. Raises Unavailable if the server exits first."""

        def listed() -> bool:
            if server.poll() is not None:
                raise Unavailable(f"the server {name} ended before it listened")
            text = self.procs.run([*self._cli, "services", "-o", "json"], seconds=10.0, env=self.env)
            return name in text

        until(listed, f"the row of {name} in `appswitch services`", 15.0, pause=0.1)

    def address(self, name: str) -> str:
        """Return the virtual IP of a service that `wait_service` has seen."""
        text = self.procs.run([*self._cli, "services", "-o", "json"], seconds=10.0, env=self.env)
        for row in json.loads(text):
            if row["name"] == name:
                return str(row["vip"])
        raise Unavailable(f"`appswitch services` does not show {name}")


def _start_time(pid: int) -> int | None:
    """Return a process's start time in ticks since boot (proc_pid_stat(5), field 22), or None if it is gone."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return None
    return int(text.rpartition(")")[2].split()[19])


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
