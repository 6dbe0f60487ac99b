"""The compiler process: it translates the service table and policy into BPF maps, for `--generator kernel`.

BPF programs (the *hooks*) answer connect() from these maps, and others (*gates*) admit clients to listeners. The hooks
allow connections only while this process renews their lease, so that stale maps are not used for long. It runs while
any program needs it, and revokes the lease when the switch goes down.
"""

import hmac
import logging
import select
import signal
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from typing import NoReturn

from appswitch.control.channel import codec, messages, ping
from appswitch.features.kernel import layout
from appswitch.features.kernel.compiler.clients import RouteMaps
from appswitch.features.kernel.compiler.directory import BackendDirectory
from appswitch.features.kernel.compiler.flows import FlowReader
from appswitch.features.kernel.compiler.probes import Probes
from appswitch.features.kernel.hooks import Hooks
from appswitch.linux.bpf import maps
from appswitch.linux.events import signalfd
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Timer
from appswitch.linux.process import priority
from appswitch.table import changes, compiled
from appswitch.table.store import Table
from appswitch.table.telemetry.counters import Counters

log = logging.getLogger("appswitch.compiler")

#: The lease's duration in seconds. It is long enough for a restart of this process, or an upgrade.
LEASE = 10.0
_RENEW_INTERVAL = 2.0
#: The minimum seconds between two reads of the flow counters.
_FLOW_READ_INTERVAL = 0.05
#: Seconds that a new program waits for the first probes, so that its first connections take the direct path.
_PROBE_WAIT = 0.5


class Compiler:
    """The compiler's event loop. Any error ends the process, and its successor rewrites all maps."""

    def __init__(
        self, control: socket.socket, table: Table, counters: Counters, virtual_range: str, outside: tuple[str, ...]
    ) -> None:
        self._control, self._table, self._loop = control, table, EventLoop()
        start = codec.receive(control)
        assert isinstance(start, messages.StartCompiler)
        self._hooks, self._node = Hooks(start.hooks), start.node
        self._ends_map_id = maps.map_id(self._hooks.ends.fd)  # lets other processes open the map of socket states
        self._bell = maps.Doorbell(self._hooks.bell.fd)  # the hooks wake this process with it
        self._probes = Probes(self._loop, self._hooks, self._compile_soon)
        self._directory = BackendDirectory(table, self._hooks, self._probes)
        self._route_maps = RouteMaps(table, self._hooks, virtual_range, outside, self._renew_lease)
        self._flows = FlowReader(table, self._hooks, self._route_maps, counters.add)
        self._timer, self._not_before = Timer(self._loop, self._compile), 0.0
        self._progress = compiled.read(table.directory) or compiled.Progress(0, 0.0, self._ends_map_id)
        self._gates: set[int] = set()  # the ports that had a gate at the last run
        #: The ids of the unanswered `Compile` messages, each with the time until which probes may delay its answer.
        self._requests: list[tuple[int, float]] = []

    def run(self) -> NoReturn:
        priority.raise_priority()  # a program's listen() waits for this process
        self._watch(signalfd.block_all(signal.SIGTERM), self._exit)
        self._watch(self._control.fileno(), self._on_message)
        self._watch(self._bell.fd, self._on_bell)
        for kind in (changes.SERVICES, compiled.REQUEST, compiled.GATES):
            self._recompile_on(changes.Watcher(self._table.directory, kind))
        self._set_lease(self._progress.valid_until)  # this also writes the keys
        self._probes.join(self._node)
        self._route_maps.read_host_routes()
        self._compile()
        self._loop.call_later(_RENEW_INTERVAL, self._tick)
        while True:
            self._loop.turn()

    def _watch(self, fd: int, on_readable: Callable[[], None]) -> None:
        self._loop.watch(fd, select.EPOLLIN, lambda _: on_readable())

    def _recompile_on(self, watcher: changes.Watcher) -> None:

        def on_change() -> None:
            watcher.clear()
            self._compile_soon()

        self._watch(watcher.fd, on_change)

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
            case messages.HealthPing():
                self._send(ping.answer())
                return
            case messages.Compile(request):
                self._requests.append((request, time.monotonic() + _PROBE_WAIT))
            case messages.SetNode(node):
                self._node = node
                self._probes.join(node)
                self._set_lease(self._progress.valid_until)  # this also writes the new keys
                self._send(messages.NodeApplied())
        self._compile_soon()

    def _send(self, message: codec.Message) -> None:
        with suppress(OSError):  # the supervisor has died; a signal will follow
            codec.send(self._control, message)

    def _on_bell(self) -> None:
        """Handle the hooks' wake-up, which means that there are new flows or that a listener was closed."""
        self._bell.clear()
        self._loop.forget(self._bell.fd)
        self._loop.call_later(_FLOW_READ_INTERVAL, lambda: self._watch(self._bell.fd, self._on_bell))
        self._read_flows()
        if self._hooks.gates().keys() != self._gates:
            self._compile_soon()

    def _read_flows(self) -> None:
        for address in self._flows.read(self._directory.backends):
            self._probes.recheck(address)

    def _compile_soon(self) -> None:
        """Schedule `_compile` after a pause as long as its last run, so constant changes use half a core at most."""
        self._timer.start(self._not_before - time.monotonic())

    def _compile(self) -> None:
        """Bring all maps up to date, renew the lease, and answer the waiting requests."""
        cpu_at_start, version = time.process_time(), self._table.version()
        self._read_flows()  # first, while their programs and backends are still known
        self._gates = set(self._hooks.gates())
        moved = self._directory.refresh(self._node)
        self._route_maps.update(self._directory.backends, moved)
        self._directory.remove_unused()
        self._progress = self._progress._replace(version=version, ends=self._ends_map_id)
        self._set_lease(time.monotonic() + LEASE)
        changes.wake(self._table.directory, compiled.DONE)
        now = time.monotonic()
        self._not_before = now + time.process_time() - cpu_at_start
        while self._requests:
            request, deadline = self._requests[0]
            if deadline > now and self._probes.has_untried:
                self._timer.start(deadline - now)
                return
            del self._requests[0]
            self._send(messages.Compiled(request))

    def _tick(self) -> None:
        self._loop.call_later(_RENEW_INTERVAL, self._tick)
        self._renew_lease()
        if self._route_maps.read_host_routes() or self._route_maps.has_expired_faults():
            self._compile_soon()

    def _renew_lease(self) -> None:
        """Extend the lease. An expired one is renewed only by a full run, because the maps may be stale."""
        remaining = self._progress.valid_until - time.monotonic()
        if remaining <= 0:
            self._compile_soon()
        elif remaining < LEASE - _RENEW_INTERVAL / 2:
            self._set_lease(time.monotonic() + LEASE)

    def _set_lease(self, until: float) -> None:
        """Write the hooks' settings: the lease's end, and the keys that authenticate the TCP option between hosts."""
        # Without keys, gates admit no other host directly. Its clients must then send a header, which identifies them
        # for the policy's owner checks.
        secrets = () if self._table.policy.owners() else self._node.keys[: layout.MAX_KEYS]
        keys = [hmac.digest(key, b"tcp option\1", "sha256")[:16] for key in secrets]
        tunnel_range = layout.tunnel_range(self._node.tunnel_network) if self._table.trust.authority() else 0
        settings = layout.SETTINGS.pack(int(until * 1e9), len(keys), tunnel_range, b"".join(keys))
        self._hooks.settings.put(layout.U32.pack(0), settings)
        self._progress = self._progress._replace(valid_until=until)
        with suppress(OSError):  # the disk is full
            compiled.write(self._table.directory, self._progress)
