"""Tracks the backends: listeners to which our BPF programs (hooks) can redirect a connect(), with no trap.

They are this host's listeners with a gate (a BPF admission filter), and those of hosts whose network path preserves our
TCP option. Each host lists its gates in cluster records: `[port, id]` under the instance's number, and its probe port
under "". If the policy reserves names for their owners, no direct path crosses hosts, because the option does not
identify the caller. A connection without a direct path is made by a worker process, which is called the *fallback*.
"""

import socket
from collections import defaultdict
from contextlib import suppress
from typing import NamedTuple

from appswitch.features.kernel import layout
from appswitch.features.kernel.compiler.probes import ProbePath, Probes
from appswitch.features.kernel.hooks import Hooks
from appswitch.features.kernel.layout import U64, Gate
from appswitch.model.cluster.node import LocalNode
from appswitch.model.routing.successors import successors
from appswitch.model.service import TCP
from appswitch.table.compiled import GATES
from appswitch.table.store import Table

#: A host's name ("" for this one), and the number of one of its instances.
Instance = tuple[str, int]
_PROBE_KEY = ""


class Backend(NamedTuple):
    """A gated listener. `address` is "" on this host. `clock_offset` is its host's clock minus ours, in ns."""

    id: int
    address: str
    port: int
    clock_offset: int = 0

    def packed(self) -> bytes:
        return layout.BACKEND.pack(socket.inet_aton(self.address or "0.0.0.0"), self.port, self.clock_offset, 0)


class BackendDirectory:
    """Keeps the BPF map of backends, and this host's gate records, up to date."""

    def __init__(self, table: Table, hooks: Hooks, probes: Probes) -> None:
        self._table, self._hooks, self._probes = table, hooks, probes
        self.backends: dict[Instance, Backend] = {}
        self._written: dict[int, Backend | None] = {U64.unpack(key)[0]: None for key in hooks.backends.keys()}  # noqa: SIM118
        #: The ports and gates of this host's listeners, each with whether its backstop will admit clients.
        self._has_successor: dict[tuple[int, Gate], bool] = {}

    def refresh(self, node: LocalNode) -> set[Instance]:
        """Reload the backends. Return the instances that were added or removed, or have a different gate."""
        gates = {port: gate for port, gate in self._hooks.gates().items() if gate.kind == layout.SERVICE_GATE}
        self._update_backstops(gates)
        local = {gate.instance: Backend(gate.id, "", port) for port, gate in gates.items()}
        crosses_hosts = not self._table.policy.owners()
        current = {("", instance): backend for instance, backend in local.items()}
        current |= self._remote_backends(crosses_hosts)
        for instance, backend in list(current.items()):
            if self._written.get(backend.id) != backend:
                try:
                    self._hooks.backends.put(U64.pack(backend.id), backend.packed())
                    self._written[backend.id] = backend
                except OSError:  # the map is full, so a worker makes these connections
                    del current[instance]
        with suppress(OSError):  # the table is full, so other hosts use the fallback
            self._publish(local if crosses_hosts else {}, node)
        old_ids = {(instance, backend.id) for instance, backend in self.backends.items()}
        new_ids = {(instance, backend.id) for instance, backend in current.items()}
        self.backends = current
        return {instance for instance, _ in old_ids ^ new_ids}

    def _update_backstops(self, gates: dict[int, Gate]) -> None:
        """Let the ports of listeners admit clients after their close, if another listener could take those."""
        services = defaultdict(list)
        for row in self._table.services(proto=TCP) if gates else ():
            services[row.vip, row.port].append(row)
        succeeded = {row.instance: bool(successors(row, rows)) for rows in services.values() for row in rows}
        before, self._has_successor = self._has_successor, {}
        for port, gate in gates.items():
            if (wanted := succeeded.get(gate.instance)) is None:
                continue  # it is brand new, or has just closed
            with suppress(OSError):  # the map is full, so the port will refuse them
                if before.get((port, gate)) != wanted:
                    self._hooks.set_backstop_gate(port, gate if wanted else None)
                self._has_successor[port, gate] = wanted

    def remove_unused(self) -> None:
        """Delete former backends from the map. Call this once no route refers to them."""
        for gate_id in self._written.keys() - {backend.id for backend in self.backends.values()}:
            self._hooks.backends.delete(U64.pack(gate_id))
            del self._written[gate_id]

    def _remote_backends(self, enabled: bool) -> dict[Instance, Backend]:
        """Return the backends on other hosts whose path has passed a probe, or none unless `enabled`."""
        listed: dict[str, dict[str, tuple[int, int]]] = {}
        for host, key, value in self._table.records.of_kind(GATES) if enabled else ():
            match value:
                case [int(port), int(gate_id), *_] if host and 0 < port < 1 << 16 and 0 < gate_id < 1 << 63:
                    listed.setdefault(host, {})[key] = port, gate_id
        paths = {
            host: ProbePath(relay.address[0], *gates[_PROBE_KEY])
            for host, gates in listed.items()
            if _PROBE_KEY in gates and (relay := self._table.relay(host)) and ":" not in relay.address[0]
        }
        offsets = self._probes.set_paths(set(paths.values()))
        return {
            (host, int(key)): Backend(gate_id, path.address, port, offsets[path])
            for host, path in paths.items()
            if path in offsets
            for key, (port, gate_id) in listed[host].items()
            if key.isascii() and key.isdigit()
        }

    def _publish(self, own: dict[int, Backend], node: LocalNode) -> None:
        """Make this host's gate records match its backends."""
        low, high = node.port_range or (0, 1 << 16)  # a listener opened before joining may be outside the range
        wanted = {str(instance): [each.port, each.id] for instance, each in own.items() if low <= each.port <= high}
        wanted = wanted | {_PROBE_KEY: list(self._probes.own)} if wanted and self._probes.own else {}
        records = self._table.records
        current = {key: value for host, key, value in records.of_kind(GATES) if not host}
        for key in current.keys() | wanted.keys():
            if current.get(key) != wanted.get(key):
                records.put(GATES, key, wanted.get(key))
