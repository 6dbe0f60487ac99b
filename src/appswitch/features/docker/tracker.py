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
from appswitch.features.docker.gateway_routes import GatewayRoute
from appswitch.features.docker.gateways import CopyGateways, CopyPorts
from appswitch.features.docker.link import RunningContainer
from appswitch.features.docker.names import (
    CONTAINERS,
    GATEWAY_LABEL,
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
    def report(self, containers: Sequence[RunningContainer], gateways: Collection[str], clients: Sequence[str]) -> None:
        """Tell the runner the state, and wait until it has acted."""

    def warn(self, part: str, text: str) -> None: ...


class Tracker:
    """The containers of one copy."""

    def __init__(
        self, settings: DockerSettings, forwarding: PortForwarding, gateways: CopyGateways, runner: RunnerLink
    ) -> None:
        self.gateways = gateways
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
        #: Each start with the monotonic time at which it was answered.
        self._recent_starts: list[tuple[RecentStart, float]] = []
        #: How often each port was chosen from a range.
        self._choices = Counter[int]()

    def follow(self) -> NoReturn:
        """Update after each event of the engine. While that is down, no port leads to the machine."""
        call = ApiCall("GET", "", ("events",), (("filters", filters.encode(_EVENTS)),))
        while True:
            with suppress(DockerError), DockerEngine(self._settings.engine).open(call) as stream:
                self._update_all()
                for event in stream.documents():
                    if key := self._concerned(event):
                        self._update([key])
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
            self._update(ids - self._containers.keys())
        for container in () if self._names.is_separate else containers:
            if warning := usage.sharing_warning(container, self._settings.root):
                self._runner.warn(part, warning)

    def start(self, container: Document, part: str, request: Callable[[], EngineReply]) -> EngineReply:
        """Start an inspected container by calling `request`, and open its ports. Raises DockerError."""
        key = container["Id"]
        start = RecentStart(key, time.time())
        self.use([container], part)
        with self._lock:
            if not container["State"]["Running"]:
                self._check_ports(container)
                self._usage.started.add(key)
            self._starting.append(key)
        try:
            self._update([])
            if route := GatewayRoute.of(container):
                self.gateways.require(route)
            return request()
        finally:
            with self._lock:
                self._starting.remove(key)
                self._update([key])
                if container["HostConfig"].get("AutoRemove"):
                    now = time.monotonic()
                    kept = [each for each in self._recent_starts if now - each[1] < _RECENT]
                    self._recent_starts = [(start, now), *kept]

    def release_networks(self) -> None:
        """Remove the doorways of containers that have just stopped, which would keep their networks in use."""
        with self._lock:
            if callers := [key for key, route in self._routes().items() if route.has_doorway]:
                self._update(callers)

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

    def _concerned(self, event: Document) -> str:
        """Return the ID of the container that an event is about, or "" if that cannot be the copy's."""
        actor = event.get("Actor") or {}
        attributes = actor.get("Attributes") or {}
        if event.get("Type") == "network":
            key = attributes.get("container", "")
            return key if key in self._containers else ""
        key = actor.get("ID", "")
        return key if key in self._containers or self._names.lists(self._names.owner_by(attributes)) else ""

    def _check_ports(self, container: Document) -> None:
        """Refuse a start if a moved port is taken. The engine judges all others, as it does without a copy."""
        wanted = ports.moved_places(container)

        def rivals(keys: Collection[str]) -> dict[str, ports.Place]:
            taken = ((key, place) for key in keys for place in ports.requested_places(self._containers[key]))
            return {key: place for key, place in taken if key != container["Id"] and any(map(place.overlaps, wanted))}

        if running := rivals([key for key, each in self._containers.items() if each["State"]["Running"]]):
            self._update(running)  # the event of a stop may still be on its way
        starting = rivals(self._containers.keys() & self._starting)
        for place in (*starting.values(), *(each for each in wanted if not self._forwarding.is_free(each))):
            raise DockerError(f"Bind for localhost:{place.port} failed: port is already allocated in this copy", 500)

    def _update_all(self) -> None:
        with self._lock:
            ids = {row["Id"] for row in self._engine.list(CONTAINERS) if self._usage.is_own(row, self._settings)}
            for group in self._usage:
                group.intersection_update(ids)
            self._update(sorted(ids | self._containers.keys()))

    def _update(self, keys: Collection[str]) -> None:
        """Inspect these containers again, and apply the state of all."""
        with self._lock:
            for key in keys:
                if (found := self._engine.inspect(CONTAINERS, key)) and self._usage.is_own(found, self._settings):
                    self._containers[key] = found
                else:
                    self._containers.pop(key, None)
                    self._parts.pop(key, None)
                    for group in self._usage:
                        group.discard(key)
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
        published = {key: ports.publications(each, self.gateways.has_address) for key, each in running.items()}
        reserved = [place for container in self._containers.values() for place in ports.requested_places(container)]
        targets = {each.place: each.target for group in reversed(published.values()) for each in group}
        failures = self._forwarding.publish(targets, reserved)
        rows = []
        for key, container in running.items():
            name, part, pairs = self._names.shown(name_of(container)), self._parts.get(key, ""), []
            for place, target, inner in published[key]:
                if reason := failures.get(place) or (targets[place] != target and "another container has it"):
                    self._runner.warn(part, f"port {place.port} of {name} is not on this copy's localhost: {reason}")
                elif place.protocol == ports.TCP:
                    pairs.append((place.port, inner))
            rows.append(RunningContainer(key, name, container["State"]["Pid"], part, sorted(set(pairs))))
            self._warn_of_calls(container, name, part)
        routes = set(self._routes().values())
        clients = [key for key, each in self._containers.items() if _mounts(each, self._settings.socket)]
        self._runner.report(rows, {route.address for route in routes}, clients)
        anywhere = {place._replace(address=""): target for place, target in targets.items()}
        taken = {place._replace(address="") for place in reserved}
        self.gateways.update(routes, CopyPorts(set(self._containers), anywhere, taken))

    def _routes(self) -> dict[str, GatewayRoute]:
        """Return the route of each container that runs or starts, if it has one."""
        active = (key for key, each in self._containers.items() if each["State"]["Running"] or key in self._starting)
        return {key: route for key in active if (route := GatewayRoute.of(self._containers[key]))}

    def _warn_of_calls(self, container: Document, name: str, part: str) -> None:
        """Say if a container reaches the machine at host-gateway, because it is older than its copy's way there."""
        calls = any(entry.endswith("host-gateway") for entry in container["HostConfig"].get("ExtraHosts") or ())
        route = GatewayRoute.of(container)
        advice = "create it again, as with `docker compose up --force-recreate`"
        if calls and GATEWAY_LABEL not in labels_of(container):
            self._runner.warn(part, f"at host-gateway, {name} reaches the machine and not this copy's parts: {advice}")
        elif route and not route.has_doorway and self._names.is_separate:
            self._runner.warn(part, f"at host-gateway, {name} can reach the main folder's containers: {advice}")


def _mounts(container: Document, path: str) -> bool:
    return any(mount.get("Source") == path for mount in container.get("Mounts") or ())
