"""Connects to one target of a forwarder without blocking, and tracks whether that works.

A forwarder with a name connects to each target once at its start. It is unhealthy from the first connection that fails,
or gets no answer for 5 s. It then tries every second until the target accepts.
"""

from __future__ import annotations

import _socket
import errno
import os
import select
import socket
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from appswitch.features.forward.job import Job, PortForward
from appswitch.features.forward.resolver import Resolver
from appswitch.linux.events.acceptor import RETRY_DELAY
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Timer

#: Seconds after which a name's next address is tried too (RFC 8305).
_NEXT_ADDRESS_DELAY = 0.25
#: Seconds after which a silent target counts as failing. Its clients keep waiting for TCP's own timeout.
_SILENCE_TIMEOUT = 5.0
#: Seconds between the probes of a failing target.
_RECOVERY_INTERVAL = 1.0
#: These results of a connect mean that the handshake has succeeded, even if the server has reset the connection since.
_CONNECTED = (0, errno.ECONNRESET, errno.EPIPE)
_STREAM = int(socket.SOCK_STREAM | socket.SOCK_NONBLOCK)

#: Gets the connected socket, or None if the connect has failed.
OnConnect = Callable[[_socket.socket | None], None]


class TargetStatus(NamedTuple):
    """Why a target fails, or "" if it works. `is_mistake` means that waiting is unlikely to help."""

    failure: str = ""
    is_mistake: bool = False


class ForwardTarget:
    """One target. `on_status` gets its first status, and each change.

    `is_own` tells whether an address leads back to this forwarder at the target's port.
    """

    def __init__(
        self,
        loop: EventLoop,
        job: Job,
        forward: PortForward,
        is_own: Callable[[str], bool],
        on_status: Callable[[TargetStatus], None],
    ) -> None:
        self._loop = loop
        self._job = job
        self._forward = forward
        self._is_own = is_own
        self._on_status = on_status
        self._resolver = Resolver(loop, job.hosts.get(forward.target, forward.host))
        self._status: TargetStatus | None = None
        self._succeeded_at = 0.0
        self._next_probe = Timer(loop, partial(self.connect, None))

    def start(self) -> None:
        """Find the first status. That takes a connection if health is tracked, or to check the egress rules."""
        is_outside = self._forward.host in self._job.advice and not self._forward.is_to_loopback
        if self._job.tracks_health or (self._job.is_strict and is_outside):
            self.connect(None)
        elif self._job.is_strict:
            self._resolver.resolve(lambda addresses: self._set_status(self._judge(addresses)))
        else:
            self._set_status(TargetStatus())

    def connect(self, on_connect: OnConnect | None) -> None:
        """Resolve the target anew, and connect to it. Without a callback, this is a probe."""
        self._resolver.resolve(partial(self._on_addresses, on_connect))

    def _judge(self, addresses: Sequence[str]) -> TargetStatus:
        host = self._forward.host
        if not addresses:
            advice = self._job.advice.get(host) or "check it, and see `appswitch flows` for why its lookup fails"
            problem = "cannot resolve" if "." in host else "unknown name"  # its DNS server may be down, or denied
            return TargetStatus(f"{problem} {host!r}: {advice}", is_mistake=True)
        if any(map(self._is_own, addresses)):
            advice = "name the server by its own address, or as localhost if it runs on this machine"
            return TargetStatus(f"{self._forward.target} is this forwarder itself: {advice}", is_mistake=True)
        return TargetStatus()

    def _on_addresses(self, on_connect: OnConnect | None, addresses: Sequence[str]) -> None:
        if (status := self._judge(addresses)).failure:
            self._set_status(status)
            if on_connect is not None:
                on_connect(None)
            return
        started_at = self._loop.now()

        def on_silence() -> None:
            if on_connect is None:
                dial.cancel()
            if self._succeeded_at < started_at:  # otherwise it is only busy
                self._set_status(self._status_of(errno.ETIMEDOUT))

        def on_result(sock: _socket.socket | None, code: int) -> None:
            self._loop.cancel(timer)
            if sock is not None:
                self._succeeded_at = self._loop.now()
            self._set_status(self._status_of(code))
            if on_connect is not None:
                on_connect(sock)
            elif sock is not None:
                sock.close()

        timer = self._loop.call_later(_SILENCE_TIMEOUT, on_silence)
        dial = _Dial(self._loop, addresses, self._forward.port, on_result)
        dial.try_next()

    def _status_of(self, code: int) -> TargetStatus:
        if not code:
            return TargetStatus()
        target = self._forward.target
        if code in (errno.EACCES, errno.EPERM):
            return TargetStatus(f"the connection to {target} is denied: `appswitch denials` says why", is_mistake=True)
        return TargetStatus(f"cannot connect to {target}: {os.strerror(code).lower()}")

    def _set_status(self, status: TargetStatus) -> None:
        interval = _RECOVERY_INTERVAL if status.failure else self._job.probe_interval
        if self._job.tracks_health and interval:
            self._next_probe.start(interval)
        else:
            self._next_probe.cancel()
        if status != self._status:
            self._status = status
            self._on_status(status)


class _Dial:
    """One connect to the first of some addresses that accepts. `on_result` gets the socket, or None and an errno."""

    def __init__(
        self,
        loop: EventLoop,
        addresses: Sequence[str],
        port: int,
        on_result: Callable[[_socket.socket | None, int], None],
    ) -> None:
        self._loop = loop
        self._addresses = list(addresses)
        self._port = port
        self._on_result = on_result
        self._pending: list[_socket.socket] = []
        self._first_error = 0
        self._timer = 0

    def try_next(self) -> None:
        """Start connecting to the next address. If none is left or pending, report the failure."""
        self._loop.cancel(self._timer)
        if not self._addresses:
            if not self._pending:
                self._on_result(None, self._first_error)
            return
        address = self._addresses.pop(0)
        try:
            sock = _socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, _STREAM)
        except OSError as error:
            if error.errno in (errno.EMFILE, errno.ENFILE):
                self._addresses.insert(0, address)
                self._timer = self._loop.call_later(RETRY_DELAY, self.try_next)
            else:
                self._fail(error.errno or errno.EINVAL)
            return
        if (code := sock.connect_ex((address, self._port))) != errno.EINPROGRESS:
            self._finish(sock, code)
            return
        self._await_handshake(sock)
        if self._addresses:
            self._timer = self._loop.call_later(_NEXT_ADDRESS_DELAY, self.try_next)

    def cancel(self) -> None:
        self._loop.cancel(self._timer)
        while self._pending:
            sock = self._pending.pop()
            self._loop.forget(sock.fileno())
            sock.close()

    def _await_handshake(self, sock: _socket.socket) -> None:
        self._pending.append(sock)
        self._loop.watch(sock.fileno(), select.EPOLLOUT, lambda _: self._on_writable(sock))

    def _on_writable(self, sock: _socket.socket) -> None:
        self._pending.remove(sock)
        self._loop.forget(sock.fileno())  # first, because the switch may replace the socket in the next call
        code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        poll = select.poll()
        poll.register(sock, select.POLLOUT)
        if not code and not poll.poll(0):  # the event was spurious, or the switch is trying another instance
            self._await_handshake(sock)
        else:
            self._finish(sock, code)

    def _finish(self, sock: _socket.socket, code: int) -> None:
        if code in _CONNECTED:
            self.cancel()
            self._on_result(sock, 0)
        else:
            sock.close()
            self._fail(code)

    def _fail(self, code: int) -> None:
        self._first_error = self._first_error or code
        self.try_next()
