"""The forwarder's process, which puts the parts together for its `Job`.

It imports everything at its start, so that an upgrade cannot affect it, and uses no third-party package.
"""

import _socket
import asyncio
import ipaddress
import json
import os
import resource
import signal
import socket
from collections.abc import Callable, Sequence
from functools import partial
from typing import NoReturn

from appswitch.features.forward import protocol, reporter
from appswitch.features.forward.job import ForwardError, Job, PortForward
from appswitch.features.forward.listeners import ForwarderBackend, ForwarderPorts
from appswitch.features.forward.protocol import FrameKind, ProtocolError
from appswitch.features.forward.resolver import addresses_of
from appswitch.features.forward.target import ForwardTarget, TargetStatus
from appswitch.features.forward.tunnel import Tunnel
from appswitch.features.forward.tunnel_client import TunnelClient
from appswitch.linux.events.async_loop import AsyncLoop
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.process import forked
from appswitch.linux.process.processes import set_process_name
from appswitch.linux.sockets.splice import Splices
from appswitch.linux.sockets.tcp import reset

#: Seconds for which a forwarder with a name keeps serving its open connections after SIGTERM.
_STOP_TIMEOUT = 5.0
_STOP_INTERVAL = 0.02

_OnStatus = Callable[[int, TargetStatus], None]


def main(arguments: Sequence[str]) -> NoReturn:
    forked.run_and_exit("the forwarder", partial(_run, arguments))


def _run(arguments: Sequence[str]) -> None:
    job = Job.from_arguments(arguments)
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    set_process_name("appswitch-fwd")
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    try:
        AsyncLoop().run(partial(_serve_far_end if job.is_far_end else _serve, job))
    except ForwardError as error:
        reporter.print_stderr(str(error))
        os._exit(1)


async def _serve(job: Job, loop: AsyncLoop) -> None:
    """Forward the clients of the job's ports until SIGTERM."""
    is_terminated = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, is_terminated.set)
    on_status = reporter.Reporter(loop, job).on_status
    backend: ForwarderBackend = (
        TunnelClient(loop, job, on_status, reporter.warn) if job.via else _DirectClient(loop, job, on_status)
    )
    listeners = ForwarderPorts(loop, job, backend, reporter.warn)
    await is_terminated.wait()
    if not job.listeners:
        listeners.close()
        deadline = loop.now() + _STOP_TIMEOUT
        while backend.count and loop.now() < deadline:
            await asyncio.sleep(_STOP_INTERVAL)
    listeners.report_losses()


async def _serve_far_end(job: Job, loop: AsyncLoop) -> None:
    await _FarEnd(loop, job).is_closed.wait()


def _start_targets(loop: EventLoop, job: Job, on_status: _OnStatus) -> list[ForwardTarget]:
    """Create the job's targets. They start in the loop's first turn, when the ports are open."""
    own_ports = set() if job.listeners or job.is_far_end else {forward.local_port for forward in job.forwards}
    own_addresses = addresses_of(socket.gethostname()) if own_ports else []  # a program's hostname is its virtual IP

    def is_own(forward: PortForward, address: str) -> bool:
        if forward.port not in own_ports or forward.is_to_loopback:  # that is the machine's localhost
            return False
        parsed = ipaddress.ip_address(address)
        return address in own_addresses or parsed.is_loopback or parsed.is_unspecified

    targets = []
    for index, forward in enumerate(job.forwards):
        target = ForwardTarget(loop, job, forward, partial(is_own, forward), partial(on_status, index))
        loop.call_later(0, target.start)
        targets.append(target)
    return targets


class _DirectClient:
    """Connects each client to its target from this process."""

    def __init__(self, loop: EventLoop, job: Job, on_status: _OnStatus) -> None:
        self._targets = _start_targets(loop, job, on_status)
        self._splices = Splices(loop)
        self._connecting = 0

    @property
    def count(self) -> int:
        return self._connecting + self._splices.count

    def forward(self, index: int, client: _socket.socket) -> None:
        self._connecting += 1
        self._targets[index].connect(partial(self._on_connect, client))

    def _on_connect(self, client: _socket.socket, server: _socket.socket | None) -> None:
        self._connecting -= 1
        if server is None:
            reset(client)
        else:
            self._splices.join(client, server, is_client_prepared=True)


class _FarEnd:
    """Connects each stream of the tunnel on standard input and output to its target."""

    def __init__(self, loop: EventLoop, job: Job) -> None:
        self.is_closed = asyncio.Event()
        self._tunnel = Tunnel(loop, 0, 1, self._on_frame, self._on_close)
        self._targets = _start_targets(loop, job, self._on_status)
        self._tunnel.send(FrameKind.PARTS, 0, json.dumps(job.parts).encode())

    def _on_close(self, _reason: str) -> None:
        self.is_closed.set()

    def _on_status(self, index: int, status: TargetStatus) -> None:
        self._tunnel.send(FrameKind.STATUS, index, bytes([status.is_mistake]) + status.failure.encode())

    def _on_frame(self, kind: int, number: int, payload: memoryview) -> None:
        index = protocol.number_in(payload)
        if kind != FrameKind.OPEN or index >= len(self._targets) or number in self._tunnel.streams:
            raise ProtocolError("an unexpected frame")
        self._targets[index].connect(self._tunnel.add_stream(number).attach)
