"""The near end of `forward --via`: logs in, sends clients through the tunnel, and reconnects when it is lost.

While the link is down, new clients wait, and those that give up are dropped. Without the forwarder, such a client would
have failed to connect, so its request must not be executed later. A half-close looks the same as a close, so that
client is reset too.
"""

import _socket
import itertools
import json
import os
import select
import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from appswitch.features.forward import logins, ssh
from appswitch.features.forward.job import ForwardError, Job
from appswitch.features.forward.protocol import (
    GREETING,
    GREETING_PREFIX,
    MAX_HANDSHAKE_SIZE,
    NUMBER,
    FrameKind,
    ProtocolError,
    Request,
)
from appswitch.features.forward.target import TargetStatus
from appswitch.features.forward.tunnel import Tunnel
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Timer
from appswitch.linux.sockets.sockopt import SO_RCVLOWAT
from appswitch.linux.sockets.tcp import reset

#: Seconds for which a client that has closed may wait for the first login. It may have been started with the forwarder.
_START_GRACE = 5.0
#: Seconds between two checks of a stalled tunnel while clients wait.
_STALL_INTERVAL = 0.25
#: Seconds that any login but the first may take. ssh may be asking for a password.
_LOGIN_TIMEOUT = 120.0
#: The seconds between logins double up to a maximum, which is lower while a client waits.
_FIRST_DELAY = 0.25
_MAX_DELAY_WITH_CLIENTS = 4.0
_MAX_DELAY = 30.0

#: Seconds for which a client waits for a lost link. That is about as long as TCP retries a handshake.
_CLIENT_TIMEOUT = 120.0
#: A close arrives only after the data before it. This SO_RCVLOWAT makes the kernel take as much as net.ipv4.tcp_rmem
#: allows, whereas SO_RCVBUF has a far lower limit.
_ALL_DATA = 1 << 30
#: Seconds between two warnings about dropped clients.
_WARNING_INTERVAL = 10.0


class TunnelClient:
    """Keeps one tunnel up. `on_status` gets a forward's index and its status.

    If the first login fails, also with the user's own `ProxyJump` or `ProxyCommand`, the event loop raises
    ForwardError. After that, logins are retried without end, but refused ones only as `logins.retry_time` allows.
    """

    def __init__(
        self, loop: EventLoop, job: Job, on_status: Callable[[int, TargetStatus], None], warn: Callable[[str], None]
    ) -> None:
        self._loop = loop
        self._job = job
        self._on_status = on_status
        self._ssh = socket.socket(fileno=job.ssh)
        self._numbers = itertools.count(1)
        self._waiting = _WaitingClients(loop, job.via, warn)
        self._stall_check = Timer(loop, self._release_clients)
        #: The times of the last logins that were refused, or whose prompt nobody answered.
        self._refusals: deque[float] = deque(maxlen=logins.MAX_REFUSALS)
        self._delay = _FIRST_DELAY
        self._next_login = Timer(loop, self._log_in)
        self._login_timeout = Timer(loop, self._on_login_timeout)
        self._was_ready = False
        self._parts: dict[str, object] = {}
        # The state of the current login:
        self._pipes: tuple[int, int] | None = None  # from ssh and to ssh, until the tunnel takes them
        self._received = b""
        self._tunnel: Tunnel | None = None
        self._is_ready = False
        self._has_timed_out = False
        self._is_paused = False  # it counts as a refusal
        self._needs_user = False  # it has failed at a prompt of ssh or of the agent
        loop.on_readable(job.ssh, self._on_message)
        self._log_in()

    @property
    def count(self) -> int:
        return len(self._waiting) + (len(self._tunnel.streams) if self._tunnel else 0)

    def forward(self, index: int, client: _socket.socket) -> None:
        if self._tunnel is not None and self._is_ready and not self._tunnel.is_stalled:
            number = next(self._numbers)
            self._tunnel.send(FrameKind.OPEN, number, NUMBER.pack(index))
            self._tunnel.add_stream(number).attach(client)
            return
        if self._is_ready:
            if not self._stall_check.pending:
                self._stall_check.start(_STALL_INTERVAL)
        elif self._is_paused:
            if self._needs_user:  # the user may be back to answer the prompt
                self._resume_logins()
        elif not self._waiting and self._next_login.pending:
            self._next_login.start(_FIRST_DELAY)
        self._waiting.add(index, client, 0.0 if self._was_ready else _START_GRACE)

    def _release_clients(self) -> None:
        if self._tunnel is None or not self._is_ready:
            return
        if not self._tunnel.is_stalled:
            for index, client in self._waiting.take_all():
                self.forward(index, client)
        elif self._waiting:
            self._stall_check.start(_STALL_INTERVAL)

    def _log_in(self) -> None:
        self._has_timed_out = False
        self._is_paused = False
        incoming, their_output = _channel()
        their_input, outgoing = _channel()
        socket.send_fds(self._ssh, [ssh.START], [their_input, their_output])
        os.close(their_input)
        os.close(their_output)
        os.set_blocking(incoming, False)
        self._pipes = incoming, outgoing
        self._received = b""
        self._tunnel = None
        self._loop.on_readable(incoming, partial(self._read_greeting, incoming, outgoing))
        if self._was_ready:
            self._login_timeout.start(_LOGIN_TIMEOUT)

    def _read_greeting(self, incoming: int, outgoing: int) -> None:
        """Skip the output of the remote shell's startup files, and answer the greeting."""
        try:
            data = os.read(incoming, MAX_HANDSHAKE_SIZE)
        except BlockingIOError:
            return
        self._received += data
        if self._received.endswith(GREETING):
            self._loop.forget(incoming)
            self._pipes = None
            self._tunnel = Tunnel(self._loop, incoming, outgoing, self._on_frame, self._end_login)
            self._tunnel.write(self._request().encode())
        elif not data:
            self._end_login("")
        elif b"\n" in self._received.partition(GREETING_PREFIX)[2]:
            self._end_login("its AppSwitch uses another protocol, so install the same version on both machines")
        elif len(self._received) > MAX_HANDSHAKE_SIZE:
            self._end_login("its shell prints too much, so make your startup files there quiet")

    def _request(self) -> Request:
        job = self._job
        return Request(
            forwards=list(map(str, job.forwards)),
            tags=job.remote_tags,
            tracks_health=job.tracks_health,
            probe_interval=float(job.probe_interval),
            is_strict=not self._was_ready,  # later, one missing service must not keep the others from working
            pid=os.getpid(),
            parts=self._parts,
        )

    def _on_frame(self, kind: int, index: int, payload: memoryview) -> None:
        if kind == FrameKind.OPEN or index >= len(self._job.forwards):
            raise ProtocolError("an unexpected frame")
        if kind == FrameKind.PARTS:
            with suppress(ValueError, RecursionError):  # only the far end reads it, at the next login
                self._parts = json.loads(bytes(payload))
            return
        failure = bytes(payload[1:]).decode(errors="replace")
        self._on_status(index, TargetStatus(failure and f"on {self._job.via}: {failure}", any(payload[:1])))
        if not self._is_ready:
            self._on_ready()

    def _on_ready(self) -> None:
        self._is_ready = True
        self._was_ready = True
        self._delay = _FIRST_DELAY
        self._login_timeout.cancel()
        self._release_clients()

    def _on_login_timeout(self) -> None:
        self._has_timed_out = True
        self._end_login("the login takes too long")

    def _report(self, failure: str) -> None:
        for index in range(len(self._job.forwards)):
            self._on_status(index, TargetStatus(failure))

    def _end_login(self, reason: str) -> None:
        """Close the pipes, and have ssh stopped. `_on_exit` follows, unless it has come first."""
        if reason and not self._was_ready:
            raise ForwardError(f"the link to {self._job.via} has failed: {reason}")
        self._login_timeout.cancel()
        is_silent = self._has_timed_out
        if self._is_ready:
            self._is_ready = False
            is_silent = self._tunnel is not None and self._tunnel.is_stalled
            self._report(f"the link to {self._job.via} is lost{f' ({reason})' if reason else ''}: reconnecting")
        for fd in self._pipes or ():
            self._loop.forget(fd)
            os.close(fd)
        self._pipes = None
        if self._tunnel is not None:
            self._tunnel.close()
        self._send(ssh.STOP_SILENT if is_silent else ssh.STOP)

    def _send(self, message: bytes) -> None:
        with suppress(OSError):  # `_on_message` reports a closed socket
            self._ssh.send(message)

    def _on_message(self) -> None:
        message = b""
        with suppress(OSError):
            message = self._ssh.recv(64)
        if not message:
            raise ForwardError("the process that runs ssh was killed: start the forwarder again")
        if message != ssh.CREDENTIALS_CHANGED:
            self._on_exit(ssh.SshExit(*json.loads(message)))
        elif self._is_paused:
            self._resume_logins()

    def _on_exit(self, result: ssh.SshExit) -> None:
        has_greeted = self._tunnel is not None
        if not self._was_ready:
            if has_greeted or result.code != logins.EXIT_SSH_FAILED or not result.has_replaced_proxy:
                raise ForwardError(ssh.failure(self._job.via, result.code, has_greeted=has_greeted))
            self._end_login("")
            self._send(ssh.KEEP_PROXY)
            self._log_in()
            return
        self._end_login("")
        if not has_greeted and (result.is_refused or (self._has_timed_out and not result.had_master)):
            self._needs_user = self._has_timed_out or result.has_agent_refused
            self._pause_logins()
            return
        self._next_login.start(min(self._delay, _MAX_DELAY_WITH_CLIENTS) if self._waiting else self._delay)
        self._delay = min(2 * self._delay, _MAX_DELAY)

    def _pause_logins(self) -> None:
        """Stop logging in, because a server blocks an address that keeps failing."""
        self._is_paused = True
        self._refusals.append(self._loop.now())
        self._next_login.start_at(logins.retry_time(self._refusals, may_succeed=False))
        self._send(ssh.WATCH_CREDENTIALS)
        via = self._job.via
        if self._has_timed_out:
            self._report(f"the login to {via} has timed out, perhaps at a prompt: the next client starts another")
        elif self._needs_user:
            self._report(
                f"the login to {via} has failed, because your ssh agent did not sign: unlock it, or confirm the use of "
                "the key. The next client starts another login"
            )
        else:
            self._report(
                f"the login to {via} was refused, so it is paused before the server blocks this address: make "
                f"`ssh {via}` work, for example by renewing your key. It resumes when your keys change, or in "
                f"{logins.REFUSAL_WINDOW / 60:g} minutes"
            )

    def _resume_logins(self) -> None:
        self._next_login.start_at(logins.retry_time(self._refusals, may_succeed=True))


def _channel() -> tuple[int, int]:
    """Return the reading and the writing end of a Unix socket pair, which copies faster than a pipe."""
    reader, writer = socket.socketpair()
    return reader.detach(), writer.detach()


class _WaitingClient(NamedTuple):
    forward: int
    timers: tuple[int, int]


class _WaitingClients:
    """The clients that wait for the link to `via`."""

    def __init__(self, loop: EventLoop, via: str, warn: Callable[[str], None]) -> None:
        self._loop = loop
        self._via = via
        self._warn = warn
        self._next_warning = 0.0
        self._clients: dict[_socket.socket, _WaitingClient] = {}

    def __len__(self) -> int:
        return len(self._clients)

    def add(self, index: int, client: _socket.socket, grace: float) -> None:
        """Take a client of the forward with this index. For `grace` seconds, it stays even if it closes."""
        client.setsockopt(socket.SOL_SOCKET, SO_RCVLOWAT, _ALL_DATA)
        watch = self._loop.call_later(grace, partial(self._watch, client))
        timeout = self._loop.call_later(_CLIENT_TIMEOUT, partial(self._drop, client, "had waited too long"))
        self._clients[client] = _WaitingClient(index, (watch, timeout))

    def take_all(self) -> list[tuple[int, _socket.socket]]:
        """Hand over the clients in the order of their arrival, each with the index of its forward."""
        clients = [(waiting.forward, client) for client, waiting in self._clients.items()]
        for _, client in clients:
            self._remove(client)
            client.setsockopt(socket.SOL_SOCKET, SO_RCVLOWAT, 1)
        return clients

    def _watch(self, client: _socket.socket) -> None:
        self._loop.watch(client.fileno(), select.EPOLLRDHUP, lambda _: self._drop_if_closed(client))

    def _drop_if_closed(self, client: _socket.socket) -> None:
        poll = select.poll()
        poll.register(client, select.POLLRDHUP)
        if poll.poll(0):  # the event may be that of an earlier descriptor with this number
            self._drop(client, "had closed its connection")

    def _drop(self, client: _socket.socket, reason: str) -> None:
        self._remove(client)
        reset(client)
        if self._loop.now() >= self._next_warning:
            self._next_warning = self._loop.now() + _WARNING_INTERVAL
            self._warn(f"dropped a client that {reason} while the link to {self._via} was down: its data was not sent")

    def _remove(self, client: _socket.socket) -> None:
        self._loop.forget(client.fileno())
        for timer in self._clients.pop(client).timers:
            self._loop.cancel(timer)
