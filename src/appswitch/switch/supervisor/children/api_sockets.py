"""Owns the listeners of the HTTP API and of the metrics. The first client starts the process that serves both."""

import logging
import os
import select
import signal
import socket
import stat
from contextlib import suppress
from functools import partial

from appswitch.control.channel import codec, messages
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ServeMetrics
from appswitch.control.validation import malformed
from appswitch.linux.process.processes import Exit, fork_failure
from appswitch.switch.supervisor import control
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.responses import Responses
from appswitch.util.text import listen_address
lazy from appswitch.switch.api import server

log = logging.getLogger("appswitch.supervisor")

#: Keys in the store of the keeper, the process that holds the listeners across a restart of the supervisor.
_API, _METRICS = "api", "metrics"


class ApiSockets:
    """Watches the listeners only while no API process is running (socket activation)."""

    def __init__(self, context: SupervisorContext) -> None:
        self._run_dir, self._loop, self._control = context.run_dir, context.loop, context.control
        self._forks, self._keeper = context.forks, context.keeper
        self._pid = 0
        #: The socket to the running process, which carries only pings and their answers.
        self._channel: socket.socket | None = None
        self.responses = Responses()
        #: Why the last fork failed, until one succeeds.
        self.start_error = ""

    @property
    def pid(self) -> int:
        """The API's process ID, or 0 while none runs."""
        return self._pid

    def send(self, message: messages.HealthPing) -> None:
        if self._channel is not None:
            with suppress(OSError):  # the process is exiting
                codec.send(self._channel, message)

    def abandon(self) -> None:
        """Release the channel without closing it, in a forked process."""
        if self._channel is not None:
            self._channel.detach()

    def bind_metrics(self, address: str) -> None:
        """Bind the metrics port if an address is set. Raises SwitchError if that fails."""
        if (parsed := listen_address.parse(address)) is None:
            return
        try:
            listener = socket.create_server(parsed, family=socket.AF_INET6 if ":" in parsed[0] else socket.AF_INET)
        except OSError as error:
            reason = os.strerror(error.errno or 0)
            raise SwitchError(f"cannot serve metrics at {address} ({reason}): choose another with --metrics") from None
        listener.setblocking(False)
        self._keeper.put(_METRICS, {"address": address}, [listener.detach()])
        log.info("metrics are at http://%s/metrics", address)

    def add_metrics(self, client: control.ControlClient, request: ServeMetrics) -> None:
        """Handle `up --metrics` for a running switch. Raises SwitchError if it is refused."""
        if not client.is_owner_or_root:
            raise SwitchError("only the switch's owner and root can open a port for its metrics")
        if (address := listen_address.canonical(request.address)) is None:
            raise malformed("`address` is not a listen address")
        if _METRICS not in self._keeper.stored:
            self.bind_metrics(address)
            if self._pid:
                os.kill(self._pid, signal.SIGTERM)  # the next API process serves both listeners
            else:
                self._watch()
        elif (current := self._keeper.stored[_METRICS].document["address"]) != address:
            raise SwitchError(f"the switch serves its metrics at {current}: stop it to choose another address")
        self._control.reply(client, {"ok": True})

    def open(self) -> None:
        """Start listening. The control socket must exist, because the API socket copies its mode and group."""
        if _API not in self._keeper.stored:
            try:
                self._keeper.put(_API, {}, [self._listen().detach()])
            except (OSError, SwitchError) as error:
                log.error("the switch continues without its API: %s", error)
        self._watch()

    def processes(self) -> list[tuple[str, int]]:
        return [("api", self._pid)] if self._pid else []

    def close(self) -> None:
        """Release the ports now, although other processes still hold the listeners."""
        for fd in self._listeners().values():
            with suppress(OSError), socket.socket(fileno=os.dup(fd)) as listener:
                listener.shutdown(socket.SHUT_RDWR)

    def _listen(self) -> socket.socket:
        control_stat = os.stat(self._run_dir.control)
        with suppress(FileNotFoundError):
            os.unlink(self._run_dir.api)
        gid = None if control_stat.st_gid == os.getegid() else control_stat.st_gid
        return control.listen(self._run_dir.api, stat.S_IMODE(control_stat.st_mode), gid)

    def _listeners(self) -> dict[str, int]:
        return {key: self._keeper.stored[key].fds[0] for key in (_API, _METRICS) if key in self._keeper.stored}

    def _watch(self) -> None:
        # Edge-triggered, so that a failed fork is retried only when the next client connects.
        for fd in self._listeners().values():
            self._loop.forget(fd)
            self._loop.watch(fd, select.EPOLLIN | select.EPOLLET, self._on_client)

    def _on_client(self, _: int) -> None:
        if self._pid:
            return
        try:
            self._start()
        except OSError as error:
            log.error("the API cannot be started: %s", error)
            self.start_error = fork_failure(error)
            self._drop_waiting()
            return
        self.start_error = ""
        for fd in self._listeners().values():
            self._loop.forget(fd)

    def _start(self) -> None:
        """Fork the process. Raises OSError."""
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
        with theirs:
            fds = [*self._listeners().values(), theirs.fileno()]
            try:
                process = self._forks.spawn(
                    "appswitch-api", partial(self._serve, theirs), fds, signal.SIGKILL, self._on_exit
                )
            except OSError:
                ours.close()
                raise
        self._pid = process.pid
        self._channel = ours
        self.responses.reset()
        self._loop.watch(ours.fileno(), select.EPOLLIN, partial(self._on_message, ours))

    def _on_message(self, channel: socket.socket, _: int) -> None:
        try:
            if isinstance(message := codec.receive(channel), messages.HealthPong):
                self.responses.on_pong(message)
        except BlockingIOError:
            return
        except EOFError:  # the process is exiting
            self._loop.forget(channel.fileno())

    def _on_exit(self, status: Exit) -> None:
        self._pid = 0
        if self._channel is not None:
            self._loop.close_later([self._channel.detach()])
            self._channel = None
        self.responses.reset()
        if status.code not in (0, -signal.SIGTERM):
            log.error("the API %s; its next client restarts it", status)
            self._keeper.record_exit("api", str(status))
            self._drop_waiting()
        self._watch()

    def _drop_waiting(self) -> None:
        """Close the queued connections, which would otherwise keep restarting a process that fails."""
        for fd in self._listeners().values():
            with suppress(OSError), socket.socket(fileno=os.dup(fd)) as listener:
                for _ in range(socket.SOMAXCONN):
                    listener.accept()[0].close()

    def _serve(self, channel: socket.socket) -> None:
        os.umask(0o022)  # cached bytecode must be readable by every user

        listeners = self._listeners()
        server.run(self._run_dir, listeners.get(_API), listeners.get(_METRICS), channel)
