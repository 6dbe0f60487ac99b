"""`Network`, a private switch with the programs, applications, policy and faults that a test puts into it."""

import os
import re
import signal
import socket
import subprocess
import warnings
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from datetime import datetime
from pathlib import Path
from typing import Any, Literal, Self, Unpack, overload

from appswitch.app import logs
from appswitch.app.plan import OPTIONAL_PORTS_VARIABLE
from appswitch.app.store import temporary_folder
from appswitch.app.store.state import StateDir
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RUN_DIR_VARIABLE
from appswitch.control.requests import AddFault, ListFlows, ManagePolicy
from appswitch.features.forward.job import Job, PortForward
from appswitch.features.forward.listeners import listen_privately
from appswitch.linux.sockets import fin_filter, sock_diag
from appswitch.model.identity import Refusal, check_name
from appswitch.model.telemetry.flow import MAX_LIMIT
from appswitch.switch.api import documents
from appswitch.testing.application import RunningApp
from appswitch.testing.arguments import check_port, check_timeout, signal_number
from appswitch.testing.fault import ActiveFault
from appswitch.testing.manager_client import DIRECTORY_VARIABLE, ENCLOSING_DIRECTORY, ManagerClient, start_manager
from appswitch.testing.options import (
    RunOptions,
    StrPath,
    Texts,
    appswitch_command,
    flags,
    with_name,
)
from appswitch.testing.process import ProcessSpec, RunningProgram, Stream, now
from appswitch.testing.readiness import Ready, wait_until_ready
from appswitch.util.text.listen_address import LOOPBACK

#: Seconds that a program or an application may take to become ready.
_READY_TIMEOUT = 30.0
#: Seconds between health checks. The default of `run` would delay each start by five seconds.
_HEALTH_INTERVAL = 0.5
#: The times of flows are rounded down to this many seconds.
_FLOW_TIME_RESOLUTION = 0.001
#: Matches the warning in an application's log about a Procfile's port that another program has.
_BUSY_PORT = re.compile(r"port (\d+) is not open to browsers, because .* is in use")
#: The manager passes only the standard streams. So a forwarder's sock_diag socket arrives as standard output, and this
#: prefix of its command moves it to a descriptor of its own.
_NETLINK = 3
_WITH_NETLINK = ("/bin/sh", "-c", f'exec "$@" {_NETLINK}<&1 >&2', "sh")


class Network:
    """A private switch that runs for the duration of a `with` block.

    `defaults` are options for all programs that the network starts. When the block ends, or when the calling process is
    killed, all programs are stopped and the switch's files are removed. Under `pytest --appswitch`, the network uses
    the switch under which the tests run. Methods raise `SwitchError` if the switch refuses a request.

    A network has these attributes:

    - `started` lists the programs and applications that `start` and `up` have returned, oldest first.
    - `is_inside` says whether the calling process itself runs under the switch, and so reaches programs by name.
    """

    def __init__(self, **defaults: Unpack[RunOptions]) -> None:
        flags(defaults)  # reject unknown options now
        self._defaults = defaults
        self._enclosing_directory = ENCLOSING_DIRECTORY
        self.is_inside = self._enclosing_directory is not None
        self.started: list[RunningProgram | RunningApp] = []
        self._open_manager: ManagerClient | None = None
        self._cleanup = ExitStack()
        self._opened_at = 0.0
        self._addresses: dict[tuple[str, int, bool], tuple[str, int]] = {}

    def __enter__(self) -> Self:
        if self._open_manager is not None:
            raise SwitchError("the network is already open: use its `scope` for an inner block")
        if self._enclosing_directory is not None:
            self._open_manager = ManagerClient(self._enclosing_directory)
        else:
            self._open_manager = start_manager(())
            self._cleanup.callback(self._open_manager.close)
        self._opened_at = now()
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self._cleanup.close()
        finally:
            self._open_manager = None
            self._addresses.clear()

    def scope(self, **defaults: Unpack[RunOptions]) -> Network:
        """Return a network on the same switch, for an inner `with` block.

        The end of the inner block undoes only what was done through the returned network. `defaults` are added to those
        of the outer network.
        """
        inner = Network(**(self._defaults | defaults))
        inner._enclosing_directory, inner.is_inside = self._manager.directory, self.is_inside
        return inner

    @property
    def _manager(self) -> ManagerClient:
        if self._open_manager is None:
            raise SwitchError("the network is not open: use it inside `with Network() as network:`")
        return self._open_manager

    @property
    def run_dir(self) -> str:
        """The switch's run directory, for `appswitch.client.Client` and for the `--run-dir` option of commands."""
        return self._manager.run_dir.path

    # Programs

    def start(
        self,
        args: Sequence[StrPath],
        *,
        ready: Ready | None = None,
        timeout: float = _READY_TIMEOUT,
        env: Mapping[str, str] | None = None,
        cwd: StrPath | None = None,
        stdin: Stream = None,
        stdout: Stream = None,
        stderr: Stream = None,
        text: bool = False,
        stop_signal: int | str = signal.SIGTERM,
        **options: Unpack[RunOptions],
    ) -> RunningProgram:
        """Start a program with the options of `appswitch run`, and wait until it is ready.

        `ready` says when the program is ready:

        - A port number waits until the program listens on that port.
        - `"listen"` waits until the program listens on any port. This is the default without a `health` option.
        - `"start"` waits only until the program has started. This is the default with a `health` option.

        If the program has a `health` option, that check must pass too. The method raises `NotReadyError` if the program
        exits before it is ready, or is not ready after `timeout` seconds.

        `env`, `cwd`, `text` and the three streams work as in `subprocess.Popen`, but by default the input is empty and
        the output is collected in `RunningProgram.output`. `env` replaces the whole environment, including `PATH`, so
        add a variable with `env=os.environ | {"NAME": "value"}`.

        `stop_signal` is the signal that `RunningProgram.stop` sends first. It is a number such as `signal.SIGINT`, or a
        name as in app.toml, such as `"INT"`.
        """
        if ready not in (None, "listen", "start") and not (type(ready) is int and 0 < ready < 65536):
            raise ValueError(f'ready takes a port, "listen" or "start", not {ready!r}')
        check_timeout(timeout)
        stop_signal = signal_number("stop_signal", stop_signal)
        if has_check := "health" in self._defaults | options:
            options = {"health_interval": _HEALTH_INTERVAL, **self._defaults, **options}
        spec = self._program(args, env, cwd, options)
        process = self._spawn(
            spec._replace(stdin=stdin, stdout=stdout, stderr=stderr, text=text, stop_signal=stop_signal)
        )
        ready = ready or ("start" if has_check else "listen")
        wait_until_ready(self._manager.run_dir, process, ready, has_check=has_check, timeout=timeout)
        self.started.append(process)
        return process

    @overload
    def run(
        self,
        args: Sequence[StrPath],
        *,
        text: Literal[True],
        input: str | None = None,
        capture_output: bool = False,
        check: bool = False,
        timeout: float | None = None,
        env: Mapping[str, str] | None = None,
        cwd: StrPath | None = None,
        stdin: Stream = None,
        stdout: Stream = None,
        stderr: Stream = None,
        **options: Unpack[RunOptions],
    ) -> subprocess.CompletedProcess[str]: ...

    @overload
    def run(
        self,
        args: Sequence[StrPath],
        *,
        text: Literal[False] = False,
        input: bytes | None = None,
        capture_output: bool = False,
        check: bool = False,
        timeout: float | None = None,
        env: Mapping[str, str] | None = None,
        cwd: StrPath | None = None,
        stdin: Stream = None,
        stdout: Stream = None,
        stderr: Stream = None,
        **options: Unpack[RunOptions],
    ) -> subprocess.CompletedProcess[bytes]: ...

    def run(
        self,
        args: Sequence[StrPath],
        *,
        text: bool = False,
        input: str | bytes | None = None,
        capture_output: bool = False,
        check: bool = False,
        timeout: float | None = None,
        env: Mapping[str, str] | None = None,
        cwd: StrPath | None = None,
        stdin: Stream = None,
        stdout: Stream = None,
        stderr: Stream = None,
        **options: Unpack[RunOptions],
    ) -> subprocess.CompletedProcess[Any]:
        """Run a program and wait for it to exit, as `subprocess.run` does, with the options of `appswitch run`."""
        if (capture_output and (stdout, stderr) != (None, None)) or (input is not None and stdin is not None):
            raise ValueError("give either capture_output or stdout and stderr, and either input or stdin")
        if timeout is not None:
            check_timeout(timeout)
        if capture_output:
            stdout = stderr = subprocess.PIPE
        spec = self._program(args, env, cwd, options)._replace(
            stdin=stdin if input is None else subprocess.PIPE,
            stdout=1 if stdout is None else stdout,
            stderr=2 if stderr is None else stderr,
            text=text,
        )
        result = _finish(self._spawn(spec), input, timeout)
        if check:
            result.check_returncode()
        return result

    def up(
        self,
        file: StrPath = ".",
        *parts: str,
        name: str | None = None,
        env: Mapping[str, str] | None = None,
        timeout: float = _READY_TIMEOUT,
    ) -> RunningApp:
        """Start an application as `appswitch app up` does, and wait until it is ready.

        `file` is an app.toml, a Procfile, or a folder that has one. `parts` names the parts to start, and the default
        is all of them. `name` replaces the application's name, which would otherwise get a prefix in a git worktree.
        The method raises `NotReadyError` if the application is not ready after `timeout` seconds.
        """
        selection = [f"--file={os.path.abspath(file)}", *([f"--as={name}"] if name else [])]
        environment = {**(os.environ if env is None else env), "XDG_STATE_HOME": f"{self._manager.private}/state"}
        if self.is_inside:  # a caller outside would reach the program that has the port instead
            environment[OPTIONAL_PORTS_VARIABLE] = "1"
        app = RunningApp(lambda verb, *words: self._command(["app", verb, *selection, *words], env=environment))
        try:
            app.start(parts, timeout)
        except BaseException:
            with suppress(SwitchError):  # nothing may have started
                app.stop()
            raise
        self._cleanup.callback(temporary_folder.remove, self._state_of(app).path)
        self._cleanup.callback(app.stop)
        self.started.append(app)
        for port in dict.fromkeys(_BUSY_PORT.findall(self._recent_output(app))):
            advice = f"use `address({app.name!r}, {port})`, or `pytest --appswitch`"
            warnings.warn(f"port {port} of this host leads to another program: {advice}", RuntimeWarning, stacklevel=2)
        return app

    def address(self, name: str, port: int, *, all_users: bool = False) -> tuple[str, int]:
        """Return a host and a port at which the calling process can reach a TCP service.

        A caller outside AppSwitch gets a port of 127.0.0.1 that is forwarded to the service. Under `pytest
        --appswitch`, the caller reaches the service directly, so it gets `name` and `port` back.

        The port admits only the caller's user, and no program of another switch, even with `--host-port`. With
        `all_users`, it admits every user and program of the machine.
        """
        check_port(port)
        if self.is_inside:
            return name, port
        if (key := (name, port, all_users)) not in self._addresses:
            self._addresses[key] = self._start_forwarder(PortForward(0, name, port), all_users=all_users)
        return self._addresses[key]

    def _start_forwarder(self, forward: PortForward, *, all_users: bool) -> tuple[str, int]:
        """Forward a free port of the caller's loopback, and return its address."""
        job = Job([forward], listeners=[[0]], netlink=-1 if all_users else _NETLINK)
        spec = self._program(job.command(), None, "/", {"transport": "tcp"}, with_defaults=False)
        with socket.socket() as listener, sock_diag.open_socket() as netlink:
            if all_users:
                listener.bind((LOOPBACK, 0))
                listener.listen()
            else:
                listen_privately(listener, LOOPBACK, 0)
                fin_filter.attach(listener.fileno())
                spec = spec._replace(argv=[*_WITH_NETLINK, *spec.argv], stdout=netlink.fileno())
            process = self._spawn(spec._replace(stdin=listener.fileno()))
            wait_until_ready(self._manager.run_dir, process, "start", has_check=False, timeout=_READY_TIMEOUT)
            return LOOPBACK, listener.getsockname()[1]

    # Traffic

    def fault(
        self,
        to: str,
        *,
        from_: str | None = None,
        refuse: bool = False,
        hang: bool = False,
        connect_delay: float | None = None,
        dns_fail: bool = False,
        cut: bool = False,
        first: int | None = None,
        rate: float = 1.0,
        seconds: float | None = None,
    ) -> ActiveFault:
        """Inject a fault as `appswitch fault add` does, and return once the fault is enforced.

        `to` is the destination, such as `"db:5432"`, and `from_` limits the fault to one client. Choose one effect out
        of `refuse`, `hang`, `connect_delay` (in seconds) and `dns_fail`. `cut` closes the open connections, and works
        alone or together with one of those effects.

        `first` limits the fault to that many attempts, and `rate` to that share of the attempts. The fault ends by
        itself after `seconds`, or by default after ten minutes.
        """
        given: dict[Literal["refuse", "hang", "delay", "dns-fail"], bool] = {
            "refuse": refuse,
            "hang": hang,
            "delay": connect_delay is not None,
            "dns-fail": dns_fail,
        }
        effects = [effect for effect, is_given in given.items() if is_given]
        if len(effects) > 1 or not (effects or cut):
            raise ValueError("a fault takes one of refuse, hang, connect_delay and dns_fail, or cut, or one and cut")
        request = AddFault(
            to=to,
            client=from_,
            effect=effects[0] if effects else None,
            delay=connect_delay or 0,
            cut=cut,
            first=first,
            rate=rate,
            seconds=seconds,
        )
        return self._cleanup.enter_context(ActiveFault(self._manager, request))

    def apply_policy(self, policy: str | os.PathLike[str], *, cut: bool = False) -> None:
        """Enforce a policy until the network's `with` block ends.

        A string is the policy's TOML text, and a `Path` is its file. With `cut`, the open connections that the policy
        denies are closed too.
        """
        document = policy.encode() if isinstance(policy, str) else Path(policy).read_bytes()
        before = self._manager.request(ManagePolicy(action="show"))
        self._command(["policy", "apply", *(["--cut"] if cut else []), "-"], input=document)
        if before is None:
            self._cleanup.callback(self._command, ["policy", "rollback", "0"])
        else:  # by its text, because only the last versions are kept
            self._cleanup.callback(self._command, ["policy", "apply", "-"], input=before["text"].encode())

    def flows(
        self, *, from_: str | None = None, to: str | None = None, verdict: Texts | None = None
    ) -> list[documents.Flow]:
        """Return the connects, UDP conversations and failed lookups since the `with` block began, oldest first.

        `from_`, `to` and `verdict` select flows as the options of `appswitch flows` do.
        """
        verdicts = [verdict] if isinstance(verdict, str) else verdict
        request = ListFlows(client=from_, service=to, verdicts=verdicts, limit=MAX_LIMIT)
        since = self._opening_time() - _FLOW_TIME_RESOLUTION
        rows = client.request(self._manager.run_dir, request)["result"]["flows"]
        return [row for row in rows if datetime.fromisoformat(row["time"]).timestamp() > since]

    def _opening_time(self) -> float:
        """Return when the `with` block began, by the real clock."""
        return float(self._manager.call("wall_time", monotonic=self._opened_at))

    def _state_of(self, app: RunningApp) -> StateDir:
        return StateDir(self._manager.run_dir, app.name, f"{self._manager.private}/state/appswitch")

    def _recent_output(self, app: RunningApp) -> str:
        """Return the lines that an application has logged since the `with` block began."""
        folder = self._state_of(app).logs
        since = self._opening_time()
        lines = logs.read(folder, [path.stem for path in folder.glob("*.log")], None)
        return "\n".join(f"{line.name} | {logs.COLOR.sub('', line.text)}" for line in lines if line.time >= since)

    # Starting processes

    def _program(
        self,
        args: Sequence[StrPath],
        env: Mapping[str, str] | None,
        cwd: StrPath | None,
        options: RunOptions,
        *,
        with_defaults: bool = True,
    ) -> ProcessSpec:
        if isinstance(args, str | bytes) or not args:
            raise TypeError('a command is a list of arguments, such as ["sh", "-c", "echo hello"]')
        words = [os.fspath(word) for word in args]
        options = with_name(self._defaults | options if with_defaults else options)
        argv = [*appswitch_command(), "run", *flags(options), "--", *words]
        try:
            name = check_name(options["name"])
        except Refusal as refusal:
            raise ValueError(str(refusal)) from None
        return ProcessSpec(argv, words, name, self._environment(env), os.path.abspath(cwd or "."))

    def _environment(self, env: Mapping[str, str] | None) -> dict[str, str]:
        environment = {**(os.environ if env is None else env), RUN_DIR_VARIABLE: self.run_dir}
        environment.pop(DIRECTORY_VARIABLE, None)
        return environment

    def _spawn(self, spec: ProcessSpec) -> RunningProgram:
        return self._cleanup.enter_context(RunningProgram(self._manager, spec))

    def _command(self, words: Sequence[str], *, env: Mapping[str, str] | None = None, input: bytes = b"") -> str:
        """Run `appswitch WORDS` outside of the switch, and return its output. Raises SwitchError if it fails."""
        pipe = subprocess.PIPE
        spec = ProcessSpec([*appswitch_command(), *words], words, None, self._environment(env), "/", pipe, pipe, pipe)
        result = _finish(RunningProgram(self._manager, spec), input, None)
        output: str = result.stdout.decode(errors="replace")
        if result.returncode != 0:
            errors = [line.removeprefix("appswitch: ") for line in result.stderr.decode(errors="replace").splitlines()]
            raise SwitchError("\n".join([*output.splitlines(), *errors]))
        return output


def _finish(
    process: RunningProgram, input: str | bytes | None, timeout: float | None
) -> subprocess.CompletedProcess[Any]:
    """Wait for a process and its output. Kill it after the timeout, or if the wait is interrupted."""
    try:
        stdout, stderr = process.communicate(input, timeout)
    except subprocess.TimeoutExpired as error:
        process.stop(0)
        error.stdout, error.stderr = process.communicate()
        raise
    except BaseException:
        process.stop(0)
        raise
    return subprocess.CompletedProcess(process.args, process.wait(), stdout, stderr)
