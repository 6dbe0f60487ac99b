"""Rewrites the requests that create a container, volume or network, or that connect two. It does no I/O itself."""

import json
import os
from collections.abc import Collection
from typing import Any, Protocol

from appswitch.features.docker import ports, socket_mounts, subnets
from appswitch.features.docker.gateway_routes import DEFAULT_BRIDGE, GatewayRoute
from appswitch.features.docker.names import (
    BUILT_IN_NETWORKS,
    CONTAINERS,
    GATEWAY_LABEL,
    NETWORKS,
    PORTS_LABEL,
    SOCKET_LABEL,
    SUBNETS_LABEL,
    VOLUMES,
    Names,
    name_of,
)
from appswitch.features.docker.settings import DEFAULT_SOCKET, SOCKET_SUFFIX, DockerError, DockerSettings, Document

_HOST_GATEWAY = "host-gateway"
_OF_CONTAINER = "container:"


class EngineLookups(Protocol):
    """What the rewriting must know of the engine and the machine. The methods raise DockerError."""

    def find(self, kind: str, reference: str) -> Document | None:
        """Inspect the object that a client means by a name or an ID, if the copy may use it."""

    def spelling(self, kind: str, reference: str) -> str:
        """Return the engine's form of a reference. It leads to no object that the copy may not use."""

    def image(self, reference: str) -> Document | None: ...

    def real_path(self, path: str) -> str: ...

    def choose_port(self, candidates: range) -> int:
        """Return a port of the copy for a new container."""

    def route_on(self, network: Document) -> GatewayRoute | None:
        """Return what stands in for `host-gateway` on an inspected network, if anything can."""

    def is_engine_local(self) -> bool:
        """Return whether the engine can mount the copy's socket."""


def correct_case(document: Document, *keys: str) -> None:
    """Respell these keys in a request, so that code can look them up. The engine ignores the case of keys."""
    for key in keys:
        for other in [each for each in document if each != key and each.lower() == key.lower()]:
            document[key] = document.pop(other)


def field(document: Document, key: str) -> Any:
    """Return a field or None, after `correct_case` has respelled its key in the document."""
    correct_case(document, key)
    return document.get(key)


def _table(document: Document, key: str) -> Document:
    """Return a field that is an object, and add it if it is missing."""
    table: Document = field(document, key) or {}
    document[key] = table
    return table


class Creation:
    """Rewrites the body of one request in place. The methods raise DockerError for what cannot be separated.

    `warnings` collects what stays shared, and `new_volumes` the volumes to create first, so that they get our label.
    `mounted_volumes` has the request that would create each named volume of a container.
    """

    def __init__(self, settings: DockerSettings, lookups: EngineLookups) -> None:
        self._settings = settings
        self._names = Names.of(settings)
        self._lookups = lookups
        self.warnings: list[str] = []
        self.new_volumes: list[Document] = []
        self.mounted_volumes: list[Document] = []
        #: Whether the container could use the copy's socket, and the path in whose place it has got that.
        self._can_be_served = False
        self._asked_socket = ""

    def volume(self, body: Document) -> None:
        body["Name"] = self._names.real(field(body, "Name") or "")
        body["Labels"] = self._names.real_labels(field(body, "Labels"))
        correct_case(body, "Driver")
        self._check_device(field(body, "DriverOpts"))

    def network(self, body: Document) -> None:
        body["Name"] = self._names.real_in_dns(field(body, "Name") or "")
        body["Labels"] = self._names.real_labels(field(body, "Labels"))
        configs = field(field(body, "IPAM") or {}, "Config") or []
        fixed = [subnet for config in configs if (subnet := field(config, "Subnet"))]
        if not fixed or not self._names.is_separate:
            return
        if (field(body, "Driver") or "") not in subnets.VIRTUAL_DRIVERS:
            raise DockerError(
                f"only one copy could have the subnet {fixed[0]} of a {body['Driver']} network: use a bridge network"
            )
        body["Labels"][SUBNETS_LABEL] = " ".join(fixed)
        body["IPAM"]["Config"] = subnets.replaced(fixed, body["Name"])
        self.warnings.append(f"only one copy could have the fixed subnet {fixed[0]}, so this one gets another")

    def connection(self, body: Document, network: Document, *, connects: bool) -> None:
        """Rewrite a request that connects a container to an inspected network, or disconnects it."""
        container = self._container(field(body, "Container") or "")
        body["Container"] = container["Id"]
        if connects and network["Name"] not in BUILT_IN_NETWORKS:
            _check_address(_table(body, "EndpointConfig"), network)
            self._endpoint(_table(body, "EndpointConfig"), self._names.shown(name_of(container)), network["Name"])

    def container(self, body: Document, name: str, opened: Collection[int]) -> None:
        """Rewrite a container that the client calls `name`. `opened` has the machine's ports of the copy's URLs."""
        host = _table(body, "HostConfig")
        image = self._lookups.image(field(body, "Image") or "") or {}
        self._networks(body, host, name.removeprefix("/"))
        self._mounts(body, host, image)
        own = {  # these are always set, because a container would otherwise inherit them from its image
            PORTS_LABEL: self._ports(body, host, image, opened),
            GATEWAY_LABEL: self._host_gateway(body, host),
            SOCKET_LABEL: self._asked_socket,
        }
        body["Labels"] = self._names.real_labels(field(body, "Labels")) | own

    def _container(self, reference: str) -> Document:
        """Inspect a container. The engine answers for a missing one, as clients take our 404 for a missing image."""
        found = self._lookups.find(CONTAINERS, reference)
        return found or {"Id": self._lookups.spelling(CONTAINERS, reference), "Mounts": []}

    # networks ---------------------------------------------------------------------------------------

    def _networks(self, body: Document, host: Document, name: str) -> None:
        mode = field(host, "NetworkMode") or "default"
        endpoints = _table(_table(body, "NetworkingConfig"), "EndpointsConfig")
        if "host" in (mode, *endpoints):
            problem = "a container on the host's network has the machine's localhost, not this copy's"
            if self._names.is_separate:
                raise DockerError(f"{problem}: publish its ports instead")
            self.warnings.append(f"{problem}, which gets only the TCP ports that the container exposes")
        for key in ("NetworkMode", "PidMode", "IpcMode"):
            if (value := field(host, key) or "").startswith(_OF_CONTAINER):
                host[key] = _OF_CONTAINER + self._container(value.removeprefix(_OF_CONTAINER))["Id"]
        if not self._names.is_separate:
            return
        self._links(host)
        real = {self._network_name(key, endpoint or {}): endpoint or {} for key, endpoint in endpoints.items()}
        if mode not in BUILT_IN_NETWORKS and not mode.startswith(_OF_CONTAINER):
            host["NetworkMode"] = self._network_name(mode, {})
            real = real or {host["NetworkMode"]: {}}
        for network in real.keys() - BUILT_IN_NETWORKS:
            self._endpoint(real[network], name, network)
        body["NetworkingConfig"]["EndpointsConfig"] = real

    def _network_name(self, reference: str, endpoint: Document) -> str:
        """Return the engine's name of the network that a container joins with these settings."""
        if reference in BUILT_IN_NETWORKS:
            return reference
        if (found := self._lookups.find(NETWORKS, reference)) is None:
            return self._names.real_in_dns(reference)
        _check_address(endpoint, found)
        return name_of(found)

    def _endpoint(self, endpoint: Document, name: str, network: str) -> None:
        """Let the network's other containers resolve the names that the client knows, also as NAME.NETWORK."""
        if self._names.is_separate:
            self._links(endpoint)
            aliases = list(filter(None, [*(field(endpoint, "Aliases") or ()), name]))
            qualified = [f"{alias}.{self._names.shown(network)}" for alias in aliases]
            endpoint["Aliases"] = list(dict.fromkeys([*aliases, *qualified]))

    def _links(self, config: Document) -> None:
        def real(link: str) -> str:
            target, _, alias = link.partition(":")
            found = self._lookups.find(CONTAINERS, target)
            return f"{name_of(found) if found else self._names.real_in_dns(target)}:{alias or target}"

        if links := field(config, "Links"):
            config["Links"] = list(map(real, links))

    def _ports(self, body: Document, host: Document, image: Document, opened: Collection[int]) -> str:
        """Move the bindings, and return the value of PORTS_LABEL."""
        bindings, exposed = field(host, "PortBindings") or {}, field(body, "ExposedPorts") or {}
        if self._names.is_separate and field(host, "PublishAllPorts"):
            host["PublishAllPorts"] = False  # the engine would publish them at all addresses of the machine
            self._publish_all(bindings, [*((image.get("Config") or {}).get("ExposedPorts") or ()), *exposed])
        for binding in (each for group in bindings.values() for each in group or ()):
            correct_case(binding, "HostIp", "HostPort")
        host["PortBindings"], moved = ports.split_moved(bindings, is_separate=self._names.is_separate, opened=opened)
        for inner in [each for each in exposed if ports.with_protocol(each) in moved]:
            exposed[ports.with_protocol(inner)] = exposed.pop(inner)  # the engine compares the keys as text
        for binding in (each for group in moved.values() for each in group):
            if len(candidates := ports.range_of(str(binding.get("HostPort")))) > 1:
                binding["HostPort"] = str(self._lookups.choose_port(candidates))
        for inner in (each for each in bindings if bindings[each] and ports.protocol_of(each) == "sctp"):
            self.warnings.append(f"the port {inner} is only on the machine, because a copy has only TCP and UDP ports")
        return json.dumps(moved) if moved else ""

    def _publish_all(self, bindings: ports.Bindings, exposed: Collection[str]) -> None:
        """Add a binding for each exposed port that has none."""
        bound = {ports.with_protocol(inner) for inner, group in bindings.items() if group}
        for inner in sorted(set(map(ports.with_protocol, exposed)) - bound):
            bindings[inner] = [{"HostIp": "", "HostPort": ""}]

    def _host_gateway(self, body: Document, host: Document) -> str:
        """Replace `host-gateway` by an address that leads to the copy, and return the value of GATEWAY_LABEL."""
        entries = field(host, "ExtraHosts") or []
        calling = [entry for entry in entries if entry.endswith((f":{_HOST_GATEWAY}", f"={_HOST_GATEWAY}"))]
        mode = host.get("NetworkMode") or "default"
        if not calling or mode in ("host", "none") or mode.startswith(_OF_CONTAINER):
            return ""
        references = [DEFAULT_BRIDGE if mode == "default" else mode, *body["NetworkingConfig"]["EndpointsConfig"]]
        networks = filter(None, (self._lookups.find(NETWORKS, each) for each in references))
        if route := next(filter(None, map(self._lookups.route_on, networks)), None):
            host["ExtraHosts"] = [
                each.removesuffix(_HOST_GATEWAY) + route.address if each in calling else each for each in entries
            ]
            return route.label
        problem = f"{_HOST_GATEWAY} leads to this copy only on a bridge network of this machine"
        if self._names.is_separate:
            raise DockerError(f"{problem}, which {mode} is not: use such a network, or remove that entry")
        self.warnings.append(f"{problem}, so this container does not reach the parts")
        return ""

    # mounts -----------------------------------------------------------------------------------------

    def _mounts(self, body: Document, host: Document, image: Document) -> None:
        """Give each volume the copy's name and label. An anonymous one can get a label only as a mount."""
        self._can_be_served = socket_mounts.can_be_served(
            field(body, "User") or (image.get("Config") or {}).get("User") or "",
            field(field(host, "RestartPolicy") or {}, "Name") or "",
            field(host, "CapAdd") or [],
            [] if field(host, "Privileged") else field(host, "CapDrop") or [],
        )
        driver = field(host, "VolumeDriver") or ""
        binds = field(host, "Binds") or []
        mounts = field(host, "Mounts") or []
        anonymous = [*((image.get("Config") or {}).get("Volumes") or ()), *(field(body, "Volumes") or ())]
        anonymous += [bind for bind in binds if ":" not in bind]
        host["Binds"] = [self._bind(bind, driver) for bind in binds if ":" in bind]
        taken = [bind.split(":")[1] for bind in host["Binds"]]
        taken += [*(field(mount, "Target") or "" for mount in mounts), *(field(host, "Tmpfs") or ())]
        for index, entry in enumerate(field(host, "VolumesFrom") or ()):
            reference, colon, mode = entry.partition(":")
            source = self._container(reference)
            host["VolumesFrom"][index] = source["Id"] + colon + mode
            taken += [mount["Destination"] for mount in source["Mounts"]]
        for target in sorted(set(map(os.path.normpath, anonymous)) - set(map(os.path.normpath, taken))):
            options = {"DriverConfig": {"Name": driver}} if driver else {}
            mounts.append({"Type": "volume", "Target": os.path.join("/", target), "VolumeOptions": options})
        for mount in mounts:
            self._mount(mount)
        host["Mounts"] = mounts

    def _bind(self, bind: str, driver: str) -> str:
        source, _, rest = bind.partition(":")
        if source.startswith("/"):
            is_writable = "ro" not in rest.partition(":")[2].split(",")
            return f"{self._bound_path(source, is_writable=is_writable)}:{rest}"
        found = self._lookups.find(VOLUMES, source)
        name = found["Name"] if found else self._names.real(source)
        self.mounted_volumes.append({"Name": name, "Driver": driver, "Labels": self._names.real_labels(None)})
        if not found:
            self.new_volumes.append(self.mounted_volumes[-1])
        return f"{name}:{rest}"

    def _mount(self, mount: Document) -> None:
        kind, source = field(mount, "Type"), field(mount, "Source") or ""
        if kind == "bind":
            mount["Source"] = self._bound_path(source, is_writable=not field(mount, "ReadOnly"))
        elif kind == "volume":
            found = self._lookups.find(VOLUMES, source) if source else None
            mount["Source"] = found["Name"] if found else self._names.real(source)
            options = _table(mount, "VolumeOptions")
            options["Labels"] = self._names.real_labels(field(options, "Labels"))
            config = field(options, "DriverConfig") or {}
            self._check_device(field(config, "Options"))
            if source:
                driver = {"Driver": field(config, "Name") or "", "DriverOpts": field(config, "Options")}
                self.mounted_volumes.append({"Name": mount["Source"], "Labels": options["Labels"], **driver})

    def _check_device(self, options: Document | None) -> None:
        """Warn of a volume whose driver mounts something that exists apart from it."""
        device = (options or {}).get("device", "")
        if device.startswith("/"):
            self._bound_path(device, is_writable=True)
        elif device and device != "tmpfs" and self._names.is_separate:
            self.warnings.append(f"all copies share the data in {device}, which a volume mounts")

    def _bound_path(self, path: str, *, is_writable: bool) -> str:
        """Return the path to mount, and warn if it is shared.

        A container gets the copy's socket for any of Docker's, because the engine's shows all copies. One of the main
        copy keeps the engine's if the copy's could not serve it.
        """
        real_path, engine = self._lookups.real_path(path), self._lookups.real_path(self._settings.engine)
        if real_path.endswith(SOCKET_SUFFIX) or real_path in (engine, self._lookups.real_path(DEFAULT_SOCKET)):
            if self._names.is_separate and not self._can_be_served:
                limits = "which it can use only as root, and while the copy is up"
                self.warnings.append(f"at {path}, a container gets this copy's socket, {limits}")
            if self._names.is_separate or (self._can_be_served and self._lookups.is_engine_local()):
                self._asked_socket = path
                return self._settings.socket
            if real_path.endswith(SOCKET_SUFFIX):
                path, real_path = self._settings.engine, engine
        root = self._lookups.real_path(self._settings.root)
        if _contains(real_path, engine):
            self.warnings.append(f"through {path}, a container sees and controls the containers of all copies")
        elif is_writable and self._names.is_separate and not _contains(root, real_path):
            self.warnings.append(f"{path} is mounted writable and lies outside this worktree, so all copies share it")
        return path


def _contains(folder: str, path: str) -> bool:
    return f"{path}/".startswith(f"{folder.rstrip('/')}/")


def _check_address(endpoint: Document, network: Document) -> None:
    """Refuse a container's fixed address on a network that has not got its fixed subnet."""
    config = field(endpoint, "IPAMConfig") or {}
    if subnets.is_replaced(network) and (address := field(config, "IPv4Address") or field(config, "IPv6Address")):
        raise DockerError(
            f"only one copy could have the fixed address {address}: leave it out, and call the container by its name"
        )
