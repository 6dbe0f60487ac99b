"""Follows a copy's containers, and keeps their ports and gateways up to date. Any thread may call its methods."""

import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import NamedTuple, NoReturn, Protocol

from appswitch.features.docker import filters, ports, usage
from appswitch.features.docker.endpoints import ApiCall
from appswitch.features.docker.engine import DockerEngine, EngineReply
from appswitch.features.docker.forwarding import PortForwarding
from appswitch.features.docker.link import RunningContainer
from appswitch.features.docker.names import (
    CONTAINERS,
    GATEWAY_LABEL,
    NETWORKS,
    Names,
    labels_of,
    name_of,
)
from appswitch.features.docker.settings import DockerError, DockerSettings, Document

#: Seconds between two attempts to reach an engine that is down, and until one counts as down.
_RETRY_DELAY, _ENGINE_TIMEOUT = 0.5, 60.0
#: Seconds for which a start counts as recent. Some clients ask for the exit code only after the start's reply.
_RECENT = 10.0
_EVENTS = {"type": ["container", "network"], "event": ["start", "die", "destroy", "rename", "connect", "disconnect"]}


class RecentStart(NamedTuple):
    """The start of a container that the engine removes when it exits. `time` is in seconds since the epoch."""

    id: str
    time: float


class RunnerLink(Protocol):
    def report(
        self, containers: Sequence[RunningContainer], gateways: Collection[str], clients: Sequence[str]
    ) -> Collection[str]:
        """Tell the runner the state, and wait until it has acted. Return the gateways that the machine lacks."""

    def warn(self, part: str, text: str) -> None: ...


class Tracker:
    """The containers of one copy."""

    def __init__(self, settings: DockerSettings, forwarding: PortForwarding, runner: RunnerLink) -> None:
        self._settings = settings
        self._names = Names.of(settings)
        self._engine = DockerEngine(settings.engine, _ENGINE_TIMEOUT)
        self._forwarding = forwarding
        self._runner = runner
        self._lock = threading.RLock()
        self._usage = usage.read(settings)
        self._saved_usage = usage.read(settings)
        #: The inspected containers, and the key of the part behind each, by ID.
        self._containers: dict[str, Document] = {}
        self._parts: dict[str, str] = {}
        #: The IDs of the containers that are being started, once for each request.
        self._starting: list[str] = []
        self._unusable_gateways: Collection[str] = ()
        #: Each start with the monotonic time at which it was answered.
        self._recent_starts: list[tuple[RecentStart, float]] = []
        #: How often each port was chosen from a range.
        self._choices = Counter[int]()

    def follow(self) -> NoReturn:
        """Update after each event of the engine. While that is down, no port leads to the machine."""
        call = ApiCall("GET", "", ("events",), (("filters", filters.encode(_EVENTS)),))
        while True:
            with suppress(DockerError), DockerEngine(self._settings.engine).open(call) as stream:
                self._update()
                for event in stream.documents():
                    if self._is_concerned(event):
                        self._update()
            with self._lock:
                self._containers = {}
                self._apply()
            time.sleep(_RETRY_DELAY)

    def use(self, containers: Sequence[Document], part: str, *, is_listing: bool = False) -> None:
        """Note that a client works with these containers, so that the copy has their ports. Raises DockerError.

        After a listing, a container stays with its part, because Compose also lists those of other services.
        """
        ids = {container["Id"] for container in containers}
        with self._lock:
            parts = dict.fromkeys(ids, part) if part and not is_listing else {}
            if ids <= self._containers.keys() and parts.items() <= self._parts.items():
                return
            self._parts |= parts
            self._usage.used.update(ids)
            self._update()
        for container in () if self._names.is_separate else containers:
            if warning := usage.sharing_warning(container, self._settings.root):
                self._runner.warn(part, warning)

    def start(self, container: Document, part: str, request: Callable[[], EngineReply]) -> EngineReply:
        """Start an inspected container by calling `request`, and open its ports. Raises DockerError."""
        key = container["Id"]
        start = RecentStart(key, time.time())
        self.use([container], part)
        try:
            with self._lock:
                self._starting.append(key)
                self._update()
                if not container["State"]["Running"]:
                    self._check_start(container)
                    self._usage.started.add(key)
                    self._save_usage()
            return request()
        finally:
            with self._lock:
                self._starting.remove(key)
                self._update()
                if container["HostConfig"].get("AutoRemove"):
                    now = time.monotonic()
                    kept = [each for each in self._recent_starts if now - each[1] < _RECENT]
                    self._recent_starts = [(start, now), *kept]

    def recent_start(self, reference: str) -> RecentStart | None:
        """Return the recent start of the container with this ID, if the engine removes that when it exits."""
        recent = (start for start, answered_at in self._recent_starts if time.monotonic() - answered_at < _RECENT)
        return next((start for start in recent if start.id == reference), None)

    def choose_port(self, candidates: range) -> int:
        """Return a port for a new container, if possible one that is free, and that no other has asked for."""
        with self._lock:
            taken = {place.port for each in self._containers.values() for place in ports.requested_places(each)}
            # The count separates the containers that are being created at once, as the replicas of a service are.
            ranked = sorted(candidates, key=lambda port: (port in taken, self._choices[port]))
            chosen = next((port for port in ranked if self._forwarding.is_free(ports.Place("", port))), ranked[0])
            self._choices[chosen] += 1
            return chosen

    def admits(self, gateway: str, peer: str) -> bool:
        """Return whether a client at a gateway is one of the copy's containers, as the engine says right now."""
        containers = self._containers  # the lock may be held by a start that waits for this very call
        networks = {network for network, address in map(_gateway_of, containers.values()) if address == gateway}
        with suppress(DockerError):
            for network in networks:
                endpoints = (self._engine.inspect(NETWORKS, network) or {}).get("Containers") or {}
                if any(
                    endpoints[key]["IPv4Address"].partition("/")[0] == peer for key in endpoints.keys() & containers
                ):
                    return True
        return False

    def _is_concerned(self, event: Document) -> bool:
        actor = event.get("Actor") or {}
        attributes = actor.get("Attributes") or {}
        if event.get("Type") == "network":
            return attributes.get("container") in self._containers
        return actor.get("ID") in self._containers or self._names.lists(self._names.owner_by(attributes))

    def _check_start(self, container: Document) -> None:
        for place in ports.requested_places(container):
            if not self._forwarding.is_free(place):
                raise DockerError(
                    f"Bind for localhost:{place.port} failed: port is already allocated in this copy", 500
                )
        if (gateway := _gateway_of(container)[1]) in self._unusable_gateways:
            raise DockerError(
                f"host-gateway cannot lead to this copy, because {gateway} is no address of this machine, as with "
                "rootless Docker or Docker Desktop: remove that entry of extra_hosts"
            )

    def _update(self) -> None:
        with self._lock:
            ids = [row["Id"] for row in self._engine.list(CONTAINERS) if self._usage.is_own(row, self._settings)]
            self._containers = {key: found for key in ids if (found := self._engine.inspect(CONTAINERS, key))}
            self._parts = {key: part for key, part in self._parts.items() if key in self._containers}
            for group in self._usage:
                group.intersection_update(self._containers)
            self._save_usage()
            self._apply()

    def _save_usage(self) -> None:
        if self._names.is_separate or self._usage == self._saved_usage:  # a separate copy has only its own containers
            return
        try:
            usage.write(self._settings, self._usage)
            self._saved_usage = usage.Usage(*map(set, self._usage))
        except OSError as error:
            problem = f"{self._settings.usage_file} cannot be written ({error.strerror})"
            self._runner.warn("", f"`appswitch app down` may not stop all containers, because {problem}")

    def _apply(self) -> None:
        """Open and close ports to match the containers, and tell the runner."""
        running = {key: each for key, each in self._containers.items() if each["State"]["Running"]}
        published = {key: ports.publications(container) for key, container in running.items()}
        reserved = [place for container in self._containers.values() for place in ports.requested_places(container)]
        targets = {each.place: each.target for group in reversed(published.values()) for each in group}
        failures = self._forwarding.publish(targets, reserved)
        rows = []
        for key, container in running.items():
            name, part, pairs = self._names.shown(name_of(container)), self._parts.get(key, ""), []
            for place, target, inner in published[key]:
                if reason := failures.get(place) or (targets[place] != target and "another container has it"):
                    self._runner.warn(part, f"port {place.port} of {name} is not on this copy's localhost: {reason}")
                else:
                    pairs.append((place.port, inner))
            rows.append(RunningContainer(key, name, container["State"]["Pid"], part, sorted(set(pairs))))
            self._warn_of_calls(container, name, part, has_ports=bool(targets))
        calling = (each for key, each in self._containers.items() if key in running or key in self._starting)
        gateways = {_gateway_of(each)[1] for each in calling} - {""}
        clients = [key for key, each in self._containers.items() if _mounts(each, self._settings.socket)]
        self._unusable_gateways = self._runner.report(rows, gateways, clients)

    def _warn_of_calls(self, container: Document, name: str, part: str, *, has_ports: bool) -> None:
        """Name what a container reaches on the machine, although it may mean its copy."""
        if any(entry.endswith("host-gateway") for entry in container["HostConfig"].get("ExtraHosts") or ()):
            advice = "to let it reach the parts, create it again, as with `docker compose up --force-recreate`"
            self._runner.warn(part, f"at host-gateway, {name} reaches the machine and not this copy: {advice}")
        elif _gateway_of(container)[1] and has_ports and self._names.is_separate:
            text = "at host-gateway, containers reach this copy's parts, but not the ports of its other containers"
            self._runner.warn(part, f"{text}: those numbers lead to the machine, so use the containers' names")


def _mounts(container: Document, path: str) -> bool:
    return any(mount.get("Source") == path for mount in container.get("Mounts") or ())


def _gateway_of(container: Document) -> tuple[str, str]:
    """Return the ID of the network on which a container calls its copy, and that network's gateway. Both may be ""."""
    network, _, address = labels_of(container).get(GATEWAY_LABEL, "").partition(" ")
    return network, address
