"""Connects to one target of a forwarder without blocking, and tracks whether that works.

A forwarder with a name connects to each target once at its start. It is unhealthy from the first connection that fails,
or gets no answer for 5 s. It then tries every second until the target accepts.
"""

import _socket
import errno
import os
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from appswitch.features.forward.job import Job, PortForward
from appswitch.features.forward.resolver import Resolver
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Timer
from appswitch.linux.sockets.dial import Dial

#: Seconds after which a silent target counts as failing. Its clients keep waiting for TCP's own timeout.
_SILENCE_TIMEOUT = 5.0
#: Seconds between the probes of a failing target.
_RECOVERY_INTERVAL = 1.0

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
        self._resolver = Resolver(job.hosts.get(forward.target, forward.host))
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
        dial = Dial(self._loop, addresses, self._forward.port, on_result)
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
