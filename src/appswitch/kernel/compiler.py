"""The process that compiles the table and the policy into the hooks' maps. It runs while a program uses them.

The hooks make connections only while it renews their lease. It revokes that when the switch goes down.
"""

from __future__ import annotations

import hmac
import logging
import select
import signal
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from typing import NoReturn

from appswitch.channel import codec, messages
from appswitch.kernel import layout
from appswitch.kernel.clients import Clients
from appswitch.kernel.directory import Directory
from appswitch.kernel.flows import FlowReader
from appswitch.kernel.hooks import Hooks
from appswitch.kernel.probes import Probes
from appswitch.linux import priority, signalfd
from appswitch.linux.bpf import maps
from appswitch.linux.event_loop import EventLoop
from appswitch.linux.timers import Timer
from appswitch.model import tunnel
from appswitch.model.node import LocalNode
from appswitch.table import changes, compiled
from appswitch.table.counters import Counters
from appswitch.table.store import Table

log = logging.getLogger("appswitch.compiler")

#: Seconds of a lease. It covers a restart of this process, and an upgrade.
LEASE = 10.0
_RENEW_EVERY = 2.0
#: Seconds between two reads of the flows.
_BELL_PAUSE = 0.05
#: Seconds that a new program waits for first probes, so that its first connections take the direct path.
_PROBE_WAIT = 0.5


class Compiler:
    """An error ends the process: its successor writes all maps anew."""

    def __init__(self, control: socket.socket, table: Table, counters: Counters, virtual_range: str) -> None:
        self._control, self._table, self._loop = control, table, EventLoop()
        first = codec.receive(control)
        assert isinstance(first, messages.StartCompiler)
        self._hooks, self._node = Hooks(first.hooks), first.node
        self._ends = maps.map_id(self._hooks.ends.fd)
        self._bell = maps.Doorbell(self._hooks.bell.fd)
        self._probes = Probes(self._loop, self._hooks, self._compile_soon)
        self._directory = Directory(table, self._hooks, self._probes)
        self._clients = Clients(table, self._hooks, virtual_range, self._keep_lease)
        self._flows = FlowReader(table, self._hooks, self._clients, counters.add)
        self._timer, self._not_before = Timer(self._loop, self._compile), 0.0
        self._progress = compiled.read(table.directory) or compiled.Progress(0, 0.0, self._ends)
        self._gates: set[int] = set()
        #: The numbers of `Compile` messages that await their answer, and until when probes may delay it.
        self._requests: list[tuple[int, float]] = []

    def run(self) -> NoReturn:
        priority.raise_priority()  # listen() waits for it
        self._watch(signalfd.block_all(signal.SIGTERM), self._exit)
        self._watch(self._control.fileno(), self._on_message)
        self._watch(self._bell.fd, self._on_bell)
        for kind in (changes.SERVICES, compiled.REQUEST, compiled.GATES):
            self._follow(changes.Watcher(self._table.directory, kind))
        self._set_lease(self._progress.valid_until)  # for its keys
        self._probes.join(self._node)
        self._clients.read_host_routes()
        self._compile()
        self._loop.call_later(_RENEW_EVERY, self._tick)
        while True:
            self._loop.turn()

    def _watch(self, fd: int, ready: Callable[[], None]) -> None:
        self._loop.watch(fd, select.EPOLLIN, lambda _: ready())

    def _follow(self, watcher: changes.Watcher) -> None:
        def changed() -> None:
            watcher.clear()
            self._compile_soon()

        self._watch(watcher.fd, changed)

    def _exit(self) -> NoReturn:
        self._flows.read(self._directory.backends)
        raise SystemExit(0)

    def _on_message(self) -> None:
        try:
            message = codec.receive(self._control)
        except EOFError:
            self._set_lease(0.0)
            raise SystemExit(0) from None
        match message:
            case messages.Compile(request):
                self._requests.append((request, time.monotonic() + _PROBE_WAIT))
            case messages.SetNode(node):
                self._join(node)
        self._compile_soon()

    def _join(self, node: LocalNode) -> None:
        self._node = node
        self._probes.join(node)
        self._set_lease(self._progress.valid_until)
        self._tell(messages.NodeApplied())

    def _tell(self, message: codec.Message) -> None:
        with suppress(OSError):  # the supervisor has died, and a signal follows
            codec.send(self._control, message)

    def _on_bell(self) -> None:
        """There are flows, or a listener was closed."""
        self._bell.clear()
        self._loop.forget(self._bell.fd)
        self._loop.call_later(_BELL_PAUSE, lambda: self._watch(self._bell.fd, self._on_bell))
        self._read_flows()
        if self._hooks.gates().keys() != self._gates:
            self._compile_soon()

    def _read_flows(self) -> None:
        for address in self._flows.read(self._directory.backends):
            self._probes.suspect(address)

    def _compile_soon(self) -> None:
        """It rests as long as the last run took, so a table that never stops changing takes half a core at most."""
        self._timer.start(self._not_before - time.monotonic())

    def _compile(self) -> None:
        began, version = time.process_time(), self._table.version()
        self._read_flows()  # while their programs and backends are known
        self._gates = set(self._hooks.gates())
        moved = self._directory.refresh(self._node)
        self._clients.update(self._directory.backends, moved)
        self._directory.remove_unused()
        self._progress = self._progress._replace(version=version, ends=self._ends)
        self._set_lease(time.monotonic() + LEASE)
        changes.wake(self._table.directory, compiled.DONE)
        now = time.monotonic()
        self._not_before = now + time.process_time() - began
        while self._requests and (self._requests[0][1] <= now or not self._probes.has_untried):
            self._tell(messages.Compiled(self._requests.pop(0)[0]))
        if self._requests:
            self._timer.start(self._requests[0][1] - now)

    def _tick(self) -> None:
        self._loop.call_later(_RENEW_EVERY, self._tick)
        self._keep_lease()
        if self._clients.read_host_routes():
            self._compile_soon()

    def _keep_lease(self) -> None:
        """One that has ended is renewed only by a whole run, for the maps may be stale."""
        left = self._progress.valid_until - time.monotonic()
        if left <= 0:
            self._compile_soon()
        elif left < LEASE - _RENEW_EVERY / 2:
            self._set_lease(time.monotonic() + LEASE)

    def _set_lease(self, until: float) -> None:
        # Without keys the gates admit no other host directly, so its clients must send a header that owners can check.
        secrets = () if self._table.policy.owners() else self._node.keys[: layout.MAX_KEYS]
        keys = [hmac.digest(key, b"tcp option\1", "sha256")[:16] for key in secrets]
        octet = tunnel.FIRST_OCTET if self._table.trust.authority() else 0
        self._hooks.settings.put(bytes(4), layout.SETTINGS.pack(int(until * 1e9), len(keys), octet, b"".join(keys)))
        self._progress = self._progress._replace(valid_until=until)
        with suppress(OSError):  # the disk is full
            compiled.write(self._table.directory, self._progress)
