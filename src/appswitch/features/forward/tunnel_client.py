"""The near end of `forward --via`: logs in, sends clients through the tunnel, and reconnects when it is lost.

The program on the other host ends with its link.
"""

from __future__ import annotations

import _socket
import itertools
import json
import os
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from appswitch.features.forward import ssh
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
from appswitch.peer.tcp import reset

#: Seconds for which a client waits for a lost link. That is about as long as TCP retries a handshake.
_CLIENT_TIMEOUT = 120.0
#: Seconds that any login but the first may take. ssh may be asking for a password.
_LOGIN_TIMEOUT = 120.0
#: The seconds between logins double up to a maximum, which is lower while a client waits.
_FIRST_DELAY = 0.25
_MAX_DELAY_WITH_CLIENTS = 4.0
_MAX_DELAY = 30.0


class TunnelClient:
    """Keeps one tunnel up. `on_status` gets a forward's index and its status.

    If the first login fails, the event loop raises ForwardError. After that, logins are retried without end.
    """

    def __init__(self, loop: EventLoop, job: Job, on_status: Callable[[int, TargetStatus], None]) -> None:
        self._loop = loop
        self._job = job
        self._on_status = on_status
        self._ssh = socket.socket(fileno=job.ssh)
        self._numbers = itertools.count(1)
        #: The clients that wait for a tunnel, each with its forward's index and its timer.
        self._waiting: dict[_socket.socket, tuple[int, int]] = {}
        self._delay = _FIRST_DELAY
        self._next_login = Timer(loop, self._log_in)
        self._login_timeout = Timer(loop, partial(self._end_login, "the login takes too long"))
        self._was_ready = False
        self._parts: dict[str, object] = {}
        # The state of the current login:
        self._pipes: tuple[int, int] | None = None  # from ssh and to ssh, until the tunnel takes them
        self._received = b""
        self._tunnel: Tunnel | None = None
        self._is_ready = False
        loop.on_readable(job.ssh, self._on_exit)
        self._log_in()

    @property
    def count(self) -> int:
        return len(self._waiting) + (len(self._tunnel.streams) if self._tunnel else 0)

    def forward(self, index: int, client: _socket.socket) -> None:
        if self._tunnel is not None and self._is_ready:
            number = next(self._numbers)
            self._tunnel.send(FrameKind.OPEN, number, NUMBER.pack(index))
            self._tunnel.add_stream(number).attach(client)
            return
        if not self._waiting and self._next_login.pending:
            self._next_login.start(_FIRST_DELAY)
        self._waiting[client] = index, self._loop.call_later(_CLIENT_TIMEOUT, partial(self._give_up, client))

    def _give_up(self, client: _socket.socket) -> None:
        del self._waiting[client]
        reset(client)

    def _log_in(self) -> None:
        incoming, their_output = _channel()
        their_input, outgoing = _channel()
        socket.send_fds(self._ssh, [b"+"], [their_input, their_output])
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
        for client, (index, timer) in self._waiting.items():
            self._loop.cancel(timer)
            self.forward(index, client)
        self._waiting.clear()

    def _end_login(self, reason: str) -> None:
        """Close the pipes, and have ssh stopped. `_on_exit` follows, unless it has come first."""
        if reason and not self._was_ready:
            raise ForwardError(f"the link to {self._job.via} has failed: {reason}")
        self._login_timeout.cancel()
        if self._is_ready:
            self._is_ready = False
            status = TargetStatus(
                f"the link to {self._job.via} is lost{f' ({reason})' if reason else ''}: reconnecting"
            )
            for index in range(len(self._job.forwards)):
                self._on_status(index, status)
        for fd in self._pipes or ():
            self._loop.forget(fd)
            os.close(fd)
        self._pipes = None
        if self._tunnel is not None:
            self._tunnel.close()
        with suppress(OSError):  # `_on_exit` reports a closed socket
            self._ssh.send(b"-")

    def _on_exit(self) -> None:
        try:
            exit_code = int(self._ssh.recv(16))
        except (OSError, ValueError):
            raise ForwardError("the process that runs ssh was killed: start the forwarder again") from None
        if not self._was_ready:
            raise ForwardError(ssh.failure(self._job.via, exit_code, has_greeted=self._tunnel is not None))
        self._end_login("")
        self._next_login.start(min(self._delay, _MAX_DELAY_WITH_CLIENTS) if self._waiting else self._delay)
        self._delay = min(2 * self._delay, _MAX_DELAY)


def _channel() -> tuple[int, int]:
    """Return the reading and the writing end of a Unix socket pair, which copies faster than a pipe."""
    reader, writer = socket.socketpair()
    return reader.detach(), writer.detach()
