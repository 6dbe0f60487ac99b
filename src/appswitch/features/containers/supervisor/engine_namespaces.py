"""Keeps the service table's record of each *engine namespace*, which an engine made for a container or pod.

When the engine connects or disconnects a network (an *attachment*), the record and the containers' tags follow. They
also follow firewall rules and links, for which an engine namespace takes a *detour* over its engine's network. An
engine namespace's ID is its namespace cookie, and `fds["engine"]` is a socket in it. A *plain* container has no
appswitch.* label. With `engine_first`, a container uses the engine's DNS and sees the engine's address as its own. An
*exec* is a program started inside a running container, and `entry.diags.queries` is a socket in a program's own
namespace.

A container's TCP connections are closed when its engine disconnects it from a network, as by `network disconnect`. Its
direct connections are also closed when it gets firewall rules, or its link goes down. Under plain runc these
connections would stop working. Ours bypass the engine's network, so they are closed explicitly.
"""

import errno
import logging
import os
import select
import socket
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import closing, suppress
from dataclasses import replace
from functools import cached_property, partial

from appswitch.features.containers.runtime import network
from appswitch.launch import engine_devices
from appswitch.launch.namespace_setup import DEVICE
from appswitch.linux.isolation import other_namespace
from appswitch.linux.network import addresses, netlink, routes, traffic_rules
from appswitch.linux.network.ethernet import Interface
from appswitch.model.address import is_loopback, pack, unpack
from appswitch.model.containers import detours, namespace_changes
from appswitch.model.containers.container import POD, Attachment, Container
from appswitch.model.containers.engine_namespace import EngineNamespace, PodFacts
from appswitch.model.containers.engine_tags import ISOLATED, isolation_reason, misplaced_labels
from appswitch.model.identity import Identity, Refusal, vip_behind
from appswitch.model.policy.groups import groups
from appswitch.switch.policy import cut_sockets
from appswitch.switch.queries.view import View
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.extension import ProgramControl
from appswitch.table import redirects
from appswitch.table.connections.ends import EGRESS, INGRESS, SocketRecord
from appswitch.table.store import Table
lazy from appswitch.features.containers.supervisor.name_watch import NameWatch
lazy from appswitch.features.containers.supervisor.outside_limits import FoundLimits, OutsideLimits

log = logging.getLogger("appswitch.supervisor")

#: Seconds until an engine namespace whose update has failed is tried again.
_RETRY_DELAY = 1.0
#: Seconds for which the host's rules must last before they end connections. An engine that restarts rewrites its own.
_HOST_RULES_GRACE = 2.0
#: These causes also end the direct connections that remain during another detour.
_CUTTING = (detours.FIREWALL, detours.UNCOPIED_RULES, detours.LINK_DOWN)


class NamespaceTracker:
    """Follows the networks, tags and firewall rules of each engine namespace on this host."""

    def __init__(self, context: SupervisorContext, programs: ProgramControl) -> None:
        self._context = context
        self._programs = programs
        #: For each engine namespace, the netlink socket that reports changes of its addresses, routes and devices.
        self._watches: dict[int, int] = {}
        self._pods: Mapping[str, PodFacts] = {}
        #: The networks of each engine namespace that takes a detour.
        self._detoured: dict[int, frozenset[str]] = {}
        #: The engine namespaces whose open connections the host's rules may stop.
        self._stopped_by_host: set[int] = set()

    @cached_property
    def _limits(self) -> OutsideLimits:

        return OutsideLimits(self._context.loop, self._context.run_dir.state, lambda id_: self._refresh([id_]))

    @cached_property
    def _names(self) -> NameWatch:

        return NameWatch(self._context.loop, lambda id_: self._refresh([id_]))

    def complete(self, entry: ProgramEntry) -> list[str]:
        """Add the engine's tags to a new container, and return warnings. Raises Refusal if they are invalid."""
        if (container := entry.container) is None:
            return []
        if container.in_pod:
            container = namespace_changes.update_pod(container, container.attachments, self._pod(container))
        tags, dropped = namespace_changes.tags(entry.identity.tags, container, self._pod(container))
        entry.container, entry.identity = container, replace(entry.identity, tags=tags)
        return [] if container.is_exec else [*map(_does_not_fit, dropped), *misplaced_labels(tags)]

    def update_for(self, table: Table, entry: ProgramEntry) -> None:
        """Update the engine namespace of a program that has attached or exited. Raises OSError."""
        if entry.container is not None:
            self._update(table, entry.container.engine_namespace)
            if not entry.container.is_exec and not entry.container.in_pod:
                # Containers that do not know the name of one of their networks may learn it from this one.
                for id_ in self._ids(lambda other: any(not each.network for each in other.attachments)):
                    self._update(table, id_)

    def update_all(self, table: Table) -> None:
        """Update all engine namespaces, after a supervisor has started. Raises OSError."""
        for id_ in {*table.engine_namespaces.own_ids(), *self._ids(lambda _: True)}:
            self._update(table, id_)

    def set_pods(self, pods: Mapping[str, PodFacts]) -> None:
        """Apply what the node agent reports about this host's pods, keyed by NAMESPACE/NAME."""
        before, self._pods = self._pods, pods
        changed = {POD + name for name in before.keys() | pods.keys() if before.get(name) != pods.get(name)}
        self._refresh(self._ids(lambda container: container.owner in changed))

    def retagged(self, entries: Iterable[ProgramEntry]) -> None:
        self._refresh({entry.container.engine_namespace for entry in entries if entry.container})

    def isolate(self, id_: int) -> None:
        """Isolate a namespace that a container with a firewall joins, so that no member bypasses the rules."""
        for entry in self._members(id_):
            if entry.container is not None:
                entry.container = namespace_changes.with_detour(entry.container, (), detours.NET_ADMIN)
                if entry.container.plain and entry.container.access:
                    entry.container = entry.container._replace(access=ISOLATED)
                self._programs.save(entry)
        self._refresh([id_])

    def _pod(self, container: Container) -> PodFacts | None:
        pod = self._pods.get(container.owner.removeprefix(POD)) if container.in_pod else None
        if pod is not None and pod.uid and container.pod_uid not in ("", pod.uid):
            return None  # the report is about another pod with the same name
        return pod

    def _containers(self) -> list[tuple[ProgramEntry, Container]]:
        return [(entry, entry.container) for entry in self._context.registry.attached() if entry.container]

    def _ids(self, wanted: Callable[[Container], bool]) -> set[int]:
        return {container.engine_namespace for _, container in self._containers() if wanted(container)}

    def _members(self, id_: int) -> list[ProgramEntry]:
        return [entry for entry, container in self._containers() if container.engine_namespace == id_]

    def _on_addresses(self, id_: int, _events: int) -> None:
        with suppress(OSError):  # EAGAIN when empty; after ENOBUFS, the next turn continues
            while os.read(self._watches[id_], 1 << 16):
                pass
        self._refresh([id_])

    def _refresh(self, ids: Iterable[int]) -> None:
        for id_ in ids:
            try:
                with closing(Table(self._context.run_dir.table)) as table:
                    self._update(table, id_)
            except OSError as error:
                log.error("cannot update a container's networks, will retry: %s", error)
                self._context.loop.call_later(_RETRY_DELAY, partial(self._refresh, [id_]))

    def _update(self, table: Table, id_: int) -> None:
        if not (members := self._members(id_)):
            if id_ in self._watches:
                self._context.loop.close_later([self._watches.pop(id_)])
            self._limits.forget(id_)
            self._names.forget(id_)
            self._stopped_by_host.discard(id_)
            table.engine_namespaces.put(id_, None)
            self._set_detoured(table, id_, frozenset())
            return
        [engine] = members[0].fds["engine"]
        was_watched = id_ in self._watches
        if not was_watched:
            with other_namespace.of_socket(engine):
                self._watches[id_] = addresses.watch(routes=True, devices=True).detach()
            self._context.loop.watch(self._watches[id_], select.EPOLLIN, partial(self._on_addresses, id_))
        old_addresses = {each.address for entry in members if entry.container for each in entry.container.connected}
        limits = self._limits.find(id_, members)
        attachments, gateway = network.attachments(engine), network.gateway(engine)
        had_attachments = members[0].container and members[0].container.attachments
        for entry in members:
            self._update_container(table, entry, attachments, gateway, limits)
        if members[0].container and members[0].container.attachments != had_attachments:
            limits = self._limits.find(id_, members)  # the host's rules may apply on a new network
            for entry in members:
                self._update_container(table, entry, attachments, gateway, limits)
        old, new = table.engine_namespaces.get(id_), self._put(table, id_, members)
        removed = old_addresses - ({each.address for each in attachments} - set(limits.down_addresses))
        # Direct connections would bypass the rules.
        cause = limits.cause
        if old is not None and cause and (not old.detour or (cause in _CUTTING and old.detour not in _CUTTING)):
            log.info("%s takes its engine's network: %s", members[0].identity.label, detours.EXPLANATIONS[cause])
            if cause != detours.HOST_RULES:
                removed = {*old_addresses, unpack(new.vip)}
        if not limits.host_stops_open:
            self._stopped_by_host.discard(id_)
        elif id_ not in self._stopped_by_host:
            self._stopped_by_host.add(id_)
            if old is not None and (was_watched or not old.detour):  # or else the last supervisor has closed them
                self._context.loop.call_later(_HOST_RULES_GRACE, partial(self._close_if_stopped, id_))
        if removed:
            # Deferred, because this process must not fork while the table is open.
            self._context.loop.call_later(0, partial(self._close_lost_connections, id_, removed))

    def _put(self, table: Table, id_: int, members: list[ProgramEntry]) -> EngineNamespace:
        """Write and return the engine namespace's record."""
        old, new = table.engine_namespaces.get(id_), _record(id_, members)
        folder = members[0].container and members[0].container.docker_folder
        if folder and (names := self._names.names(id_, members[0].pid, folder)) is not None:
            new = new._replace(engine_names=tuple(names))
        own = detours.networks(new)
        has_detours = bool(new.detour) or any(own & other for key, other in self._detoured.items() if key != id_)
        new = new._replace(open_to_members=has_detours and any(map(_has_closed_ports, members)))
        table.engine_namespaces.put(id_, new)
        if old is not None and (old.open_to_members, old.detour) != (new.open_to_members, new.detour):
            for entry in members:  # this also makes the worker and the relay update its ports on the engine's network
                self._programs.set_tags(entry, entry.identity.tags)
        self._set_detoured(table, id_, own if new.detour else frozenset())
        return new

    def _set_detoured(self, table: Table, id_: int, networks: frozenset[str]) -> None:
        """Record on which networks a namespace takes a detour, and update the neighbours that have closed ports."""
        before = self._detoured.pop(id_, frozenset())
        if networks:
            self._detoured[id_] = networks
        if networks != before:
            for other in {each.engine_namespace for entry, each in self._containers() if _has_closed_ports(entry)} - {
                id_
            }:
                if table.engine_namespaces.get(other) is not None:
                    self._put(table, other, self._members(other))

    def _close_if_stopped(self, id_: int) -> None:
        """Close an engine namespace's direct connections, if the host's rules would still stop them."""
        members = self._members(id_)
        if members and (container := members[0].container) is not None and id_ in self._stopped_by_host:
            own = {unpack(members[0].identity.vip), *(each.address for each in container.attachments)}
            self._close_lost_connections(id_, own)

    def _close_lost_connections(self, id_: int, removed: set[str]) -> None:
        """Close, in a forked process, the connections that the engine namespace has lost with these addresses."""
        if not (members := self._members(id_)):
            return
        view = View(self._context.run_dir, started=0, processes=[], restarts=0, workers=0, entries=members)
        work = partial(_abort_lost_connections, view, set(map(pack, removed)))
        try:
            self._context.forks.spawn("appswitch-cut", work, [entry.diags.queries for entry in members])
        except OSError as error:
            log.error("%s has left a network, but its connections stay open: %s", members[0].identity.label, error)

    def _update_container(
        self, table: Table, entry: ProgramEntry, attachments: list[Attachment], gateway: str, limits: FoundLimits
    ) -> None:
        before = entry.container
        assert before is not None
        if before.in_pod:
            container = namespace_changes.update_pod(before, attachments, self._pod(before))
        else:
            neighbours = [each for _, other in self._containers() if not other.in_pod for each in other.attachments]
            container = before._replace(
                attachments=namespace_changes.attachments(before.attachments, attachments, neighbours)
            )
        container = namespace_changes.with_detour(container, detours.OF_NAMESPACES, limits.cause)
        if limits.down_addresses != list(container.down_addresses):
            container = container._replace(down_addresses=limits.down_addresses)
        try:
            tags, dropped = namespace_changes.tags(entry.identity.tags, container, self._pod(before))
        except Refusal as refusal:
            log.warning("%s reaches others only on its engine's network: %s", entry.identity.label, refusal)
            tags, dropped = namespace_changes.without_networks(entry.identity.tags), []
        if tags != entry.identity.tags:
            for key in dropped:
                log.warning("%s: %s", entry.identity.label, _does_not_fit(key))
            table.put_program(entry.number, replace(entry, identity=replace(entry.identity, tags=tags)).record())
            entry.container = container
            self._programs.set_tags(entry, tags)
        elif container != before:
            entry.container = container
            self._programs.save(entry)
        _update_device(entry, before, container, gateway)


def _abort_lost_connections(view: View, removed: Collection[bytes]) -> None:
    """Close the connections lost with the `removed` addresses. `view.entries` are the container's retagged programs."""
    programs = {entry.number: entry.identity for entry in view.entries}
    ends = [end for end in cut_sockets.recorded_ends(view) if end.program in programs]
    with closing(Table(view.run_dir.table, readonly=True)) as table:
        lost = {end.cookie for end in ends if _is_lost(table, programs[end.program], end, removed)}
    if count := cut_sockets.abort_all(view.entries, lost):
        log.info(
            "%s has left a network, lost its link, or has new firewall rules: %d connections were closed",
            view.entries[0].identity.label,
            count,
        )


def _is_lost(table: Table, own: Identity, end: SocketRecord, removed: Collection[bytes]) -> bool:
    """Return whether the connection used a removed address, or its two sides no longer share a network."""
    if end.kind in (EGRESS, INGRESS) or is_loopback(end.peer[0]) or end.peer[0] == end.local[0]:
        return False  # the engine's network carries it, or it stays inside the engine namespace
    if end.local[0] in removed:
        return True
    peer = vip_behind(redirects.server_address(table, own, end.peer[0]))
    peer_tags = [engine_namespace.tags for engine_namespace in table.engine_namespaces.under(peer)]
    if not peer_tags and table.names_of(peer) is None:
        return False  # an address on a network that the engine namespace is still attached to
    pairs = [(tags, own.tags) if end.server else (own.tags, tags) for tags in peer_tags or [()]]
    return all(isolation_reason(*pair) is not None for pair in pairs)


def _update_device(entry: ProgramEntry, before: Container, now: Container, gateway: str) -> None:
    """Copy the engine's devices, addresses and default gateway to the program's own namespace."""
    old, new = ([(each.address, each.prefix) for each in which.attachments] for which in (before, now))
    if old == new and not now.engine_first:
        return
    try:
        wanted = network.interfaces(entry.engine_socket)
        with other_namespace.of_socket(entry.diags.queries), netlink.RouteSocket() as route:
            index = socket.if_nametoindex(DEVICE)
            imitates_engine = socket.if_indextoname(index) != DEVICE
            if old != new:
                on_one_device = [Interface(index, DEVICE, b"", new)]
                engine_devices.update(route, index, old, wanted if imitates_engine else on_one_device)
                # The kernel deletes the route with its device's last address.
                engine_devices.try_change(route, netlink.default_route_message(index, socket.AF_INET))
            if imitates_engine:
                engine_devices.copy_link_local(route, wanted)
            if imitates_engine and routes.gateway() != gateway and traffic_rules.has_switchs_default_route():
                engine_devices.set_gateway(route, index, gateway)
    except OSError as error:
        if error.errno != errno.ENODEV:  # the program has just ended
            log.warning("%s does not see its engine's new addresses: %s", entry.identity.label, error)


def _record(id_: int, members: list[ProgramEntry]) -> EngineNamespace:
    containers = {entry.number: entry.container for entry in members if entry.container is not None}
    non_execs = [number for number, container in containers.items() if not container.is_exec]
    identity, first = members[0].identity, containers[members[0].number]
    detour = namespace_changes.detour(containers.values())
    direct = [] if detour else first.connected
    return EngineNamespace(
        id_,
        identity.name or "",
        identity.vip,
        identity.tags,
        tuple(each._replace(isolated=each.isolated or each not in direct) for each in first.attachments),
        tuple(non_execs),
        tuple(sorted({containers[number].alias for number in non_execs} - {""})),
        first.private,
        first.plain,
        first.in_pod,
        first.owner,
        detour,
        engine_names=tuple((network, name) for network, name in first.engine_names),
    )


def _has_closed_ports(entry: ProgramEntry) -> bool:
    return entry.container is not None and (entry.container.ports is not None or bool(groups(entry.identity.tags)))


def _does_not_fit(key: str) -> str:
    return f"the tag {key} is left out, because the tags would be too long: a policy cannot select the pod by it"
