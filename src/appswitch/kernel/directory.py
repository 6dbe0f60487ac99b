"""The listeners that the kernel can connect to directly: this host's, and those of hosts whose path keeps the option.

Each host lists its gates in records: `[port, id]` under the instance's number, and under "" those of its probe port.
While the policy has owners, no direct path crosses hosts: the option does not say who calls.
"""

from __future__ import annotations

import socket
from contextlib import suppress
from typing import NamedTuple

from appswitch.kernel import layout
from appswitch.kernel.hooks import Hooks
from appswitch.kernel.layout import U64
from appswitch.kernel.probes import Path, Probes
from appswitch.model.node import LocalNode
from appswitch.table.compiled import GATES
from appswitch.table.store import Table

#: A host ("" is this one), and the number of one of its instances.
Instance = tuple[str, int]
_PROBE = ""


class Backend(NamedTuple):
    """`address` is "" on this host. `clock_offset`: nanoseconds that its host's clock is ahead of ours."""

    id: int
    address: str
    port: int
    clock_offset: int = 0

    def packed(self) -> bytes:
        return layout.BACKEND.pack(socket.inet_aton(self.address or "0.0.0.0"), self.port, self.clock_offset, 0)


class Directory:
    """Keeps the map of backends and this host's records current."""

    def __init__(self, table: Table, hooks: Hooks, probes: Probes) -> None:
        self._table, self._hooks, self._probes = table, hooks, probes
        self.backends: dict[Instance, Backend] = {}
        self._written: dict[int, Backend | None] = {U64.unpack(key)[0]: None for key in hooks.backends.keys()}  # noqa: SIM118

    def refresh(self, node: LocalNode) -> set[Instance]:
        """Returns the instances that have come, gone, or have another gate now."""
        gates = self._hooks.gates().items()
        own = {gate.instance: Backend(gate.id, "", port) for port, gate in gates if gate.kind == layout.SERVICE_GATE}
        crosses_hosts = not self._table.policy.owners()
        found = {("", instance): backend for instance, backend in own.items()} | self._of_other_hosts(crosses_hosts)
        for instance, backend in list(found.items()):
            if self._written.get(backend.id) != backend:
                try:
                    self._hooks.backends.put(U64.pack(backend.id), backend.packed())
                    self._written[backend.id] = backend
                except OSError:  # the map is full, so the worker connects to it
                    del found[instance]
        with suppress(OSError):  # the table is full, so other hosts use the fallback
            self._publish(own if crosses_hosts else {}, node)
        before, self.backends = self.backends, found
        ids = ({instance: backend.id for instance, backend in each.items()} for each in (before, found))
        return {instance for instance, _ in next(ids).items() ^ next(ids).items()}

    def remove_unused(self) -> None:
        """Call it when no route refers to them any more."""
        for id_ in self._written.keys() - {backend.id for backend in self.backends.values()}:
            self._hooks.backends.delete(U64.pack(id_))
            del self._written[id_]

    def _of_other_hosts(self, wanted: bool) -> dict[Instance, Backend]:
        listed: dict[str, dict[str, tuple[int, int]]] = {}
        for host, key, value in self._table.records.of_kind(GATES) if wanted else ():
            match value:
                case [int(port), int(id_), *_] if host and 0 < port < 1 << 16 and 0 < id_ < 1 << 63:
                    listed.setdefault(host, {})[key] = port, id_
        paths = {
            host: Path(relay.address[0], *gates[_PROBE])
            for host, gates in listed.items()
            if _PROBE in gates and (relay := self._table.relay(host)) and ":" not in relay.address[0]
        }
        offsets = self._probes.follow(set(paths.values()))
        return {
            (host, int(key)): Backend(id_, path.address, port, offsets[path])
            for host, path in paths.items()
            if path in offsets
            for key, (port, id_) in listed[host].items()
            if key.isascii() and key.isdigit()
        }

    def _publish(self, own: dict[int, Backend], node: LocalNode) -> None:
        low, high = node.port_range or (0, 1 << 16)  # a listener may be older than the membership
        wanted = {str(instance): [each.port, each.id] for instance, each in own.items() if low <= each.port <= high}
        wanted = wanted | {_PROBE: list(self._probes.own)} if wanted and self._probes.own else {}
        records = self._table.records
        current = {key: value for host, key, value in records.of_kind(GATES) if not host}
        for key in current.keys() | wanted.keys():
            if current.get(key) != wanted.get(key):
                records.put(GATES, key, wanted.get(key))
