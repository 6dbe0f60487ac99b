"""The main loop of an application's runner process: serves its socket, and decides when to exit.

The application stops when no command *sustains* it any more. Requests are messages of `control.wire`:
    up       {plan, named_fields, start, restart, numbers, all_at_once, spares_others, env, distributed, follow, linger,
             detach, docker, for_command, terminal}; applies the plan and sustains the application, or is refused as
             `busy` (`turns.py`)
    halt     {reason}; the deploy that this command has begun replaces no further instance
    hold     sustains the application without changing it
    keep     keeps the application up even when no command sustains it
    release  stops sustaining it; so does closing the connection, which after `detach` means `keep`
    down     {keys, timeout, is_default}; if keys is null, all parts stop and the runner exits; a part's own timeout
             replaces a default one
    input    {text}; a typed line, one character for each byte, for one of the parts that the command follows
    allow    {targets, entries, remove}; in a sandbox, changes the allow lists with which these parts restart
    reconnect   restarts the running parts, because a new switch has replaced theirs
    dialer   {digest, env} with a descriptor; starts a dialer for that socket of a browser's proxy (`dialers.py`)
    browse   {url}; opens the copy's window, and answers with a `result` event that has the exit code and the output
    variables   answers with a `result` event that has the `env` of the last `up`, for a command under `app run`
    watch    {follow}; only subscribes to events
These messages are about a start command's terminal (`job_control.py`), and get no answer:
    terminal {size, has_seen_lines}; attaches or resizes the command's terminal, or detaches it if size is null. It then
             gets the output in binary messages instead of as lines, and a `suspend` event after Ctrl-Z
    keys     {text}; what was typed there, one character for each byte
    resume   continues the start command after a `suspend` event
Each command gets `lines` events, and a `status` event after every request and change. A confined program may only
`watch`, and gets a `refused` event for any other request. `sandbox_requests.py` has the requests that
the application's own sandbox sends to a second socket.

The status tells the runner's release. A command must be able to stop a runner of any release, so `watch`, `down`, and
the keys of the status that `Session` reads before it checks the release must never change.
"""

import os
import select
import signal
import socket
import time
from contextlib import suppress
from functools import partial
from pathlib import Path

from appswitch.app import access, logs, status
from appswitch.app.checkout_reports import CheckoutWatch
from appswitch.app.file import git_layout
from appswitch.app.logs import LogLine
from appswitch.app.parts import leftovers
from appswitch.app.plan import Plan
from appswitch.app.runner import window_requests
from appswitch.app.runner.clients import CommandConnection
from appswitch.app.runner.delegates import Delegates
from appswitch.app.runner.job_control import JobControl
from appswitch.app.runner.run_commands import RunCommands
from appswitch.app.runner.runner import Runner
from appswitch.app.runner.sandbox_requests import MAX_CONNECTIONS, SandboxRequests
from appswitch.app.runner.turns import Turns
from appswitch.app.runner.updates import DeployRequest
from appswitch.app.sandbox import lists
from appswitch.app.status import RunnerBusy
from appswitch.app.store.state import RunStatus, StateDir
from appswitch.control import wire
from appswitch.control.channel import runner_socket
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.features.docker.settings import DockerSettings
from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.process import processes, vitals
from appswitch.model.apps import app_tags
from appswitch.model.switch_health import MIN_FREE_DESCRIPTORS
from appswitch.util import previous_release, release
from appswitch.util.installation import contents, pinning

#: Seconds between two attempts to start and stop parts while descriptors have run out.
_SHORTAGE_RETRY_DELAY = 0.05


def spawn(state: StateDir, lock: int, plan: Plan) -> socket.socket:
    """Start a runner as a daemon, by a double fork, and return a connection to it. Raises OSError if that fails."""
    client_end, runner_end = socket.socketpair()
    with runner_end, state.listen() as listener, open(state.runner_log, "wb") as log:
        state.write(RunStatus(plan.name, plan.file))

        def serve() -> None:
            pinning.pin(contents.RUN_MODULES)
            server = _Server(state, plan, listener, runner_end)
            server.open(plan)
            server.run()

        inherited_fds = [lock, listener.fileno(), runner_end.fileno()]
        processes.spawn_daemon(app_tags.RUNNER, serve, inherited_fds, log.fileno(), client_end.close)
    return client_end


def _own_connection(fd: int) -> socket.socket | None:
    """Return an accepted connection if it is from this user or root, and else close it. Raises OSError."""
    sock = socket.socket(fileno=fd)
    _, uid = wire.peer_credentials(sock)
    if uid in (0, os.geteuid()):
        return sock
    sock.close()
    return None


def _identity_if_roots(run_dir: RunDir) -> tuple[int, int] | None:
    """Return the device and inode of a run directory that root owns. A command under `app run` cannot see the owner."""
    with suppress(OSError):
        if (info := os.lstat(run_dir.path)).st_uid == 0:
            return info.st_dev, info.st_ino
    return None


class _Server:
    """Connects a `Runner` to commands, signals and the state directory."""

    def __init__(self, state: StateDir, plan: Plan, listener: socket.socket, first_client: socket.socket) -> None:
        self._state, self._listener, self._loop = state, listener, EventLoop()
        self._runner = Runner(self._loop, state.run_dir, plan, self._log)
        self._turns = Turns(self._runner)
        self._job_control = JobControl(self._loop, self._runner, self._shut_down)
        self._run_commands = RunCommands(state.run_dir, plan.digest)
        self._clients = [CommandConnection(self._loop, first_client, self._on_request, self._on_close)]
        self._clients[0].sustains = self._clients[0].may_control = True
        self._is_started = self._is_kept = self._is_ending = False
        self._warning = ""
        self._saved: RunStatus | None = None
        self._sandboxed: dict[CommandConnection, SandboxRequests] = {}
        self._sandbox_listeners: list[socket.socket] = []
        self._delegates: Delegates | None = None

    def open(self, plan: Plan) -> None:
        """Begin to accept commands and signals, and to watch the checkout."""
        self._listener.setblocking(False)
        Acceptor(self._loop, self._listener.fileno(), self._on_accept).start()
        if plan.sandbox:
            self._listen_to_sandbox(plan.digest)
        self._handle_signals()
        with suppress(OSError):  # commands are slower without
            self._delegates = Delegates(self._loop, os.path.dirname(plan.file), self._admits_programs)
        if git_layout.places(Path(plan.file).parent):
            with suppress(OSError):  # the folder was removed just now
                CheckoutWatch(self._loop, self._state.run_dir, plan, self._set_warning)

    def run(self) -> None:
        runner, deadline = self._runner, None
        try:
            while self._has_work() or not (self._is_started or self._is_ending):
                self._loop.turn(0 if runner.is_dirty else self._timeout(deadline))
                if runner.is_dirty or (deadline and time.monotonic() >= deadline):
                    if not vitals.can_open(MIN_FREE_DESCRIPTORS):
                        time.sleep(_SHORTAGE_RETRY_DELAY)  # the loop goes on, because commands may close connections
                        continue
                    self._turns.renew()
                    self._job_control.before_reconcile()
                    delay = runner.reconcile()
                    deadline = None if delay is None else time.monotonic() + delay
                    self._publish()
            self._listener.close()
            if self._delegates:
                self._delegates.close()
            self._is_ending = True
            runner.finish()
            leftovers.wait_until_removed(self._state.run_dir, runner.plan.digest)
            self._publish(ended=True)
        finally:
            for client in self._clients:
                client.finish()

    def _timeout(self, deadline: float | None) -> float | None:
        """Return the seconds until the runner's deadline, or until it must look for commands of `app run` again."""
        times = [] if deadline is None else [deadline]
        if not self._runner.is_active and self._is_started and not self._outlasts_parts():
            times.append(self._run_commands.valid_until)
        return max(0.0, min(times) - time.monotonic()) if times else None

    def _has_work(self) -> bool:
        """Return whether a part is active, or the copy is wanted and uses Docker or has programs of the user's."""
        runner = self._runner
        if runner.is_active or runner.is_dirty:
            return True
        is_wanted = self._is_kept or any(client.sustains and client.lingers for client in self._clients)
        return is_wanted and not self._is_ending and (self._outlasts_parts() or self._run_commands.exist())

    def _admits_programs(self) -> bool:
        rows = self._runner.rows()
        is_settled = not status.unsettled(rows, [row.key for row in rows])
        return self._is_kept and not self._is_ending and self._runner.is_active and is_settled

    def _outlasts_parts(self) -> bool:
        """Return whether a program in the sandbox may still restart a part, or the copy has used Docker."""
        return self._runner.plan.sandbox is not None or self._runner.uses_docker

    def _docker_digest(self) -> str:
        return settings.digest if (settings := self._runner.docker_settings) else ""

    def _listen_to_sandbox(self, copy_digest: str) -> None:
        try:
            listener = runner_socket.listen(self._state.run_dir.path, copy_digest)
        except OSError as error:
            if not self._sandbox_listeners:  # otherwise an earlier one has the address
                self._warning = f"`appswitch app` will not work inside the sandbox: {error.strerror}"
        else:
            self._sandbox_listeners.append(listener)
            Acceptor(self._loop, listener.fileno(), self._on_sandbox_accept).start()

    def _handle_signals(self) -> None:
        """Shut down on termination signals. Also reset ignored and blocked signals, which parts must not inherit."""
        reader, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        for signum in (signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU):
            signal.signal(signum, signal.SIG_DFL)
        for signum in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGCHLD):
            signal.signal(signum, lambda *_: None)
        signal.set_wakeup_fd(writer, warn_on_full_buffer=False)

        def on_signal(_: int) -> None:
            if set(os.read(reader, 4096)) == {signal.SIGCHLD}:
                self._job_control.on_child_change()
            else:
                self._shut_down(None)

        self._loop.watch(reader, select.EPOLLIN, on_signal)

    def _on_accept(self, fd: int, _address: object) -> None:
        with suppress(OSError):
            if sock := _own_connection(fd):
                self._clients.append(CommandConnection(self._loop, sock, self._on_request, self._on_close))

    def _on_sandbox_accept(self, fd: int, _address: object) -> None:
        if len(self._sandboxed) >= MAX_CONNECTIONS:
            os.close(fd)
            return
        with suppress(OSError):
            if sock := _own_connection(fd):
                client = CommandConnection(
                    self._loop, sock, self._on_sandbox_request, self._on_close, is_sandboxed=True
                )
                self._sandboxed[client] = SandboxRequests(self._state, self._runner, self._turns)
                self._clients.append(client)

    def _on_sandbox_request(self, client: CommandConnection, message: wire.Message) -> None:
        client.begin_answer(message)
        try:
            client.send_result(self._sandboxed[client].answer(message, is_ending=self._is_ending))
        except SwitchError as error:
            client.refuse(str(error), is_busy=isinstance(error, RunnerBusy))
        self._runner.is_dirty = True

    def _on_request(self, client: CommandConnection, message: wire.Message) -> None:
        runner = self._runner
        if message.get("op") != "watch" and not client.may_control:
            client.may_control = access.peer_may_control(self._state.run_dir, client.sock)
            if not client.may_control:
                client.refuse(access.REFUSAL)
                return
        if self._on_terminal_message(client, message):
            return
        client.begin_answer(message)
        match message:
            case {"op": "up", "plan": fields, "start": start, "restart": restart, "env": env}:
                try:
                    plan = Plan.from_json(fields, message.get("named_fields"))
                except SwitchError as error:
                    client.refuse(str(error))
                    return
                if docker := message.get("docker"):
                    plan = plan._replace(docker=DockerSettings.from_json(docker))
                numbers, all_at_once = message.get("numbers", {}), bool(message.get("all_at_once"))
                spares_others = bool(message.get("spares_others"))
                self._up(client, DeployRequest(plan, start, restart, env, numbers, all_at_once, spares_others), message)
            case {"op": "halt", "reason": reason}:
                self._turns.halt(client, reason)
            case {"op": "input", "text": text}:
                runner.inputs.pass_input(client.follows, text.encode("latin-1"))
            case {"op": "allow", "targets": targets, "entries": entries, "remove": remove} if runner.plan.sandbox:
                with suppress(ValueError):  # the list would be too long
                    runner.change_options(lambda plan: lists.changed(plan, targets, entries, remove=remove))
            case {"op": "reconnect"} if not self._is_ending:
                if runner.plan.sandbox:  # the address changes if the run directory's parent was made again
                    self._listen_to_sandbox(runner.plan.digest)
                runner.reconnect()
            case {"op": "dialer", "digest": runner.plan.digest, "env": env} if not self._is_ending:
                for fd in client.received_fds[:1]:
                    runner.start_dialer(fd, env)
            case {"op": "browse", "url": url}:
                on_result = partial(self._on_window, client)
                window_requests.open_window(self._loop, self._state, runner.plan, runner.last_shell, url, on_result)
            case {"op": "variables"}:
                client.send_result(runner.last_shell)
            case {"op": "hold"}:
                client.sustains = client.lingers = True
                self._expect_command(client)
            case {"op": "keep"}:
                self._is_kept = True
            case {"op": "release"}:
                self._release(client)
            case {"op": "down", "keys": None, "timeout": timeout}:
                self._shut_down(None if message.get("is_default") else timeout)
            case {"op": "down", "keys": keys, "timeout": timeout}:
                runner.stop(keys, None if message.get("is_default") else timeout)
        runner.is_dirty = True

    def _on_terminal_message(self, client: CommandConnection, message: wire.Message) -> bool:
        """Carry out a message about the start command's terminal. Return False for any other."""
        match message:
            case {"op": "keys", "text": text}:
                self._job_control.on_keys(client, text.encode("latin-1"))
            case {"op": "terminal", "size": size, "has_seen_lines": has_seen_lines}:
                self._job_control.view(client, size, has_seen_lines=has_seen_lines)
            case {"op": "resume"}:
                self._job_control.resume()
            case _:
                return False
        return True

    def _up(self, client: CommandConnection, request: DeployRequest, message: wire.Message) -> None:
        plan, runner = request.plan, self._runner
        if self._is_ending or (plan.digest, plan.sandbox_digest) != (runner.plan.digest, runner.plan.sandbox_digest):
            return
        if plan.docker_digest != self._docker_digest():
            client.refuse(f"{plan.name} runs with another choice of --docker: run `appswitch app down` first")
            return
        runner.browser_variable = window_requests.browser_variable(self._state, plan, request.shell or {})
        try:
            self._turns.apply(client, request, is_attached=not message.get("linger"))
        except RunnerBusy as busy:
            client.refuse(str(busy), is_busy=True)
            return
        self._is_started = client.sustains = True
        client.lingers = bool(message.get("linger"))
        client.detaches = bool(message.get("detach"))
        runner.distributed = bool(message.get("distributed"))
        self._job_control.on_up(client, message)
        if message.get("for_command"):
            self._expect_command(client)

    def _expect_command(self, client: CommandConnection) -> None:
        """Stay up for a client that starts or becomes a command, even before the switch lists that."""
        if self._runner.plan.docker or not self._runner.all_instances():
            self._run_commands.expect(client.sock)

    def _on_window(self, client: CommandConnection, exit_code: int, lines: list[str]) -> None:
        if exit_code:  # a server that has asked for the window discards the command's output
            for line in lines:
                self._runner.report_for_browser(line.removeprefix("appswitch: "))
        if client in self._clients:
            client.send_result([exit_code, lines])

    def _on_close(self, client: CommandConnection) -> None:
        self._clients.remove(client)
        self._job_control.leave(client)
        self._turns.leave(self._sandboxed.pop(client, client))
        self._is_kept |= client.sustains and client.detaches
        self._release(client)

    def _release(self, client: CommandConnection) -> None:
        has_sustained, client.sustains = client.sustains, False
        if has_sustained and not self._is_kept and not any(other.sustains for other in self._clients):
            self._shut_down(None)
        self._runner.is_dirty |= has_sustained

    def _shut_down(self, timeout: float | None) -> None:
        self._is_ending = True
        self._runner.stop(None, timeout)

    def _publish(self, *, ended: bool = False) -> None:
        """Save the status if it has changed, and send it to all commands."""
        runner, rows = self._runner, self._runner.rows()
        run = RunStatus(runner.plan.name, runner.plan.file, runner.distributed, ended, parts=rows)
        if run != self._saved:
            try:
                self._state.write(run)
                self._saved = run
            except OSError as error:  # not fatal: commands ask the runner, and `down` asks the switch
                self._warn(error)
        event = {
            "event": "status",
            "release": release.NUMBER,
            **previous_release.RUNNER_FLAGS,
            "file": run.file,
            "distributed": run.distributed,
            "warning": self._warning,
            "parts": [row._asdict() for row in rows],
            "kept": self._is_kept,
            "ending": self._is_ending or (self._is_started and not self._has_work()),
            "ended": ended,
            "prompts": runner.prompts(),
            "terminal": runner.inputs.has_terminal,
            "exit_code": self._job_control.exit_code,
            "roots_run_dir": _identity_if_roots(self._state.run_dir),
            "deploy": runner.deploy.status()._asdict(),
            "removing": runner.is_removing,
            "sandbox": runner.plan.sandbox_digest,
            "docker": self._docker_digest(),
            "survivors": runner.stopper.survivors[:],
        }
        for client in self._clients:
            client.send_status(event)

    def _log(self, key: str, lines: list[LogLine]) -> None:
        if lines[0].is_note:  # the runner's own message may quote a path or an error
            lines = [line._replace(text=logs.clean(line.text)) for line in lines]
        for client in self._clients:
            if lines[0].is_note or not self._job_control.shows_terminal_to(client):
                client.send_lines(key, lines)
        try:
            self._state.logs.mkdir(0o700, exist_ok=True)  # the user may have deleted it
            logs.append(self._state.logs, key, lines)
        except OSError as error:
            self._warn(error)

    def _warn(self, error: OSError) -> None:
        self._set_warning(f"some output was not saved in {self._state.logs}: {error.strerror}")

    def _set_warning(self, warning: str) -> None:
        self._runner.is_dirty |= warning != self._warning
        self._warning = warning
