"""Serves `host-gateway` for a copy's containers, as `gateway_routes.py` describes. Any thread may call the methods."""

import threading
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple, NoReturn

from appswitch.control import wire
from appswitch.control.errors import SwitchError
from appswitch.features.docker import gateway_routes, strangers
from appswitch.features.docker.doorway import Doorway
from appswitch.features.docker.engine import DockerEngine
from appswitch.features.docker.forwarding import OWN_LOCALHOST, PortForwarding
from appswitch.features.docker.gateway_routes import DEFAULT_BRIDGE, GatewayRoute
from appswitch.features.docker.link import CopyInSwitch
from appswitch.features.docker.machine import MachineNetwork
from appswitch.features.docker.names import CONTAINERS, NETWORKS, Names
from appswitch.features.docker.ports import TCP, Place
from appswitch.features.docker.settings import DockerError, DockerSettings, Document

#: Seconds between two looks at the machine's servers while a doorway is open, and until the engine counts as down.
_POLL_INTERVAL, _ENGINE_TIMEOUT = 0.25, 60.0


class CopyPorts(NamedTuple):
    """What a copy's containers have."""

    ids: Collection[str] = ()
    targets: dict[Place, tuple[str, int]] = {}  # where each published port leads, whatever its address
    reserved: Collection[Place] = ()  # a stopped container's port must not lead to the machine


class _OpenDoorway(NamedTuple):
    """A doorway with its listeners. `machine` is the address of the machine's servers, or "" if they have none."""

    doorway: Doorway
    machine: str
    places: set[Place]


class CopyGateways:
    """The gateways of one copy. Without `application`, the runner sends no ports, so there are no doorways."""

    def __init__(
        self,
        settings: DockerSettings,
        application: CopyInSwitch | None,
        forwarding: PortForwarding,
        machine: MachineNetwork,
        warn: Callable[[str], None],
    ) -> None:
        self._settings, self._forwarding, self._machine, self._warn = settings, forwarding, machine, warn
        self._engine = DockerEngine(settings.engine, _ENGINE_TIMEOUT)
        self._application = application
        self._has_doorways = application is not None and Names.of(settings).is_separate
        self._lock = threading.Lock()
        self._is_needed = threading.Event()
        self._routes: Collection[GatewayRoute] = ()
        self._ports = CopyPorts()
        self._open: dict[GatewayRoute, _OpenDoorway] = {}
        self._failed: set[GatewayRoute] = set()
        #: The machine's servers at the last look, and those of them that the copy may reach.
        self._seen: dict[Place, str] = {}
        self._servers: set[Place] = set()
        #: The TCP ports on which the parts listen.
        self.part_ports: Collection[int] = ()

    def has_address(self, address: str) -> bool:
        return self._machine.has_address(address)

    def is_engine_local(self) -> bool:
        """Return whether the engine shares this machine's network and processes, and so its files."""
        with self._engine.connect() as sock:
            is_visible = wire.peer_credentials(sock)[0] != 0
        return is_visible and bool(self._machine_address(DEFAULT_BRIDGE))

    def route_on(self, network: Document) -> GatewayRoute | None:
        """Return the route for a new container on an inspected network, if it can have one. Raises DockerError."""
        if not (gateway := gateway_routes.gateway_of(network)):
            return None
        reference = gateway_routes.reference_of(network)
        if not self._has_doorways:
            return GatewayRoute(reference, gateway) if self._machine.has_address(gateway) else None
        names = Names.of(self._settings)
        rows = self._engine.list(CONTAINERS) if reference == DEFAULT_BRIDGE else ()
        others = (GatewayRoute.of(row) for row in rows if names.owner_of(row) != names.owner)
        address = gateway_routes.doorway_address(network, names.owner, {each.address for each in others if each})
        return GatewayRoute(reference, address, has_doorway=True) if address else None

    def update(self, routes: Collection[GatewayRoute], ports: CopyPorts) -> None:
        """Serve exactly these routes."""
        with self._lock:
            self._routes, self._ports = routes, ports
            self._failed.intersection_update(routes)
            if any(route.has_doorway for route in routes):
                self._is_needed.set()
            else:
                self._is_needed.clear()
            for route in self._open.keys() - set(routes):
                self._close(route)
            self._update_listeners()

    def require(self, route: GatewayRoute) -> None:
        """Open the doorway of a route that `update` has got, before its container starts. Raises DockerError."""
        with self._lock:
            self._open_doorway(route)
            self._update_listeners()

    def follow(self) -> NoReturn:
        """Follow the machine's servers, and open the doorways that running containers lack."""
        while True:
            self._is_needed.wait()
            time.sleep(_POLL_INTERVAL)
            with self._lock:
                for route in [each for each, opened in self._open.items() if opened.doorway.has_exited()]:
                    self._close(route)
                for route in set(self._routes) - self._failed:
                    try:
                        self._open_doorway(route)
                    except DockerError as error:
                        self._warn(str(error))
                self._update_listeners()

    def server_at_gateway(self, gateway: str, port: int, peer: str) -> tuple[str, int] | None:
        """Return the server for a client of one of the runner's listeners, or None if that is refused."""
        with suppress(DockerError):
            if any(self._admits(route, peer) for route in self._routes if route.address == gateway):
                return OWN_LOCALHOST, port
        return None

    def _server_at_doorway(self, route: GatewayRoute, machine: str, place: Place, peer: str) -> tuple[str, int] | None:
        with suppress(SwitchError):
            if not self._admits(route, peer):
                return None
            if target := self._ports.targets.get(place):
                return target
            if place.protocol == TCP and place.port in self.part_ports:
                return OWN_LOCALHOST, place.port
            if not machine or place not in self._servers:
                return None
            rows = self._engine.ask("GET", CONTAINERS, "json") or []
            if place not in {*self._ports.reserved, *self._places_of_others(rows)}:
                return machine, place.port
        return None

    def _admits(self, route: GatewayRoute, peer: str) -> bool:
        """Return whether a client is one of the copy's containers, as the engine says right now."""
        network = self._engine.inspect(NETWORKS, route.network) or {}
        return gateway_routes.container_at(network, peer) in self._ports.ids

    def _places_of_others(self, rows: Sequence[Document]) -> set[Place]:
        """Return the machine's ports that lead to other copies, given a listing of containers. Raises SwitchError."""
        of_parts = strangers.places_of_parts(self._application) if self._application else set()
        return of_parts | strangers.places_of_containers(self._engine, self._settings, rows)

    def _machine_address(self, network: str) -> str:
        found = self._engine.inspect(NETWORKS, network)
        gateway = gateway_routes.gateway_of(found) if found else ""
        return gateway if self._machine.has_address(gateway) else ""

    def _open_doorway(self, route: GatewayRoute) -> None:
        if route.has_doorway and route not in self._open:
            self._failed.add(route)
            machine = self._machine_address(DEFAULT_BRIDGE) or self._machine_address(route.network)
            self._open[route] = _OpenDoorway(Doorway(self._engine, self._settings, route), machine, set())
            self._failed.remove(route)

    def _close(self, route: GatewayRoute) -> None:
        opened = self._open.pop(route)
        for place in opened.places:
            self._forwarding.close_gateway(place._replace(address=route.address))
        opened.doorway.close()

    def _update_listeners(self) -> None:
        if not self._open:
            return
        self._find_servers()
        own = {*self._ports.targets, *(Place("", port) for port in self.part_ports)}
        for route, opened in self._open.items():
            wanted = own | (self._servers.difference(self._ports.reserved) if opened.machine else set())
            for place in opened.places - wanted:
                self._forwarding.close_gateway(place._replace(address=route.address))
                opened.places.remove(place)
            for place in wanted - opened.places:
                if (fd := opened.doorway.bind(place)) is not None:
                    find_server = partial(self._server_at_doorway, route, opened.machine, place)
                    self._forwarding.serve_gateway(place._replace(address=route.address), fd, find_server)
                    opened.places.add(place)

    def _find_servers(self) -> None:
        addresses = {opened.machine for opened in self._open.values()} - {""}
        seen = {place: inode for address in addresses for place, inode in self._machine.servers(address).items()}
        if seen != self._seen:
            with suppress(SwitchError):  # the next look tries again
                others = self._places_of_others(self._engine.list(CONTAINERS))
                self._seen, self._servers = seen, seen.keys() - others
