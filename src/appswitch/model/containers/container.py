"""Describes a program that runs in a container: its addresses, open ports and DNS setup.

The *engine* is Docker, Podman or Kubernetes' runtime. An *engine namespace* is the network namespace that it made.
"""

import ipaddress
from collections.abc import Sequence
from typing import Any, NamedTuple

from appswitch.model.address import is_loopback, pack, unpack
from appswitch.model.identity import Tags
from appswitch.model.policy.groups import groups

#: The uid with which a worker acts for a container, whose root has fewer rights than the host's.
NOBODY = 65534
#: The prefixes of `Container.owner` for a pod and for a Compose project.
POD, PROJECT = "pod ", "project "
#: The address of Docker's embedded DNS server.
DOCKER_DNS = "127.0.0.11"
#: The name of Docker's default network.
DOCKER_BRIDGE = "bridge"
#: The default networks of Docker and Podman, on which the engine resolves no names.
DEFAULT_BRIDGES = frozenset({DOCKER_BRIDGE, "podman"})


class Attachment(NamedTuple):
    """An address that the container engine has assigned, with its prefix length.

    `network` is the engine's name for the network, or "" if unknown. An `internal` network has no route outside. On an
    `isolated` one the engine may separate the members. A `routed` one spans hosts, as pod and overlay networks do.
    """

    address: str
    prefix: int
    network: str = ""
    internal: bool = False
    isolated: bool = False
    routed: bool = False

    @property
    def subnet(self) -> ipaddress.IPv4Network | ipaddress.IPv6Network:
        return ipaddress.ip_network((self.address, self.prefix), strict=False)

    def is_on_link(self, address: bytes) -> bool:
        return ipaddress.ip_address(unpack(address)) in self.subnet


class Container(NamedTuple):
    """The container of one program, stored as a JSON list. `EngineNamespace` has what a pod's containers share."""

    #: The engine's container ID.
    id: str
    #: Its pod or Compose project, if any.
    owner: str
    #: Its first address on the engine's network, if any.
    address: str
    #: The ports at that address that clients without an identity may use, such as 80/tcp. None means all.
    ports: Sequence[str] | None
    #: The DNS servers that the engine gave it.
    resolvers: Sequence[str] = ()
    #: The cookie of the network namespace that the engine made. A pod's containers share it.
    engine_namespace: int = 0
    #: Only the supervisor's copy is current; other processes read the engine namespace's record.
    attachments: Sequence[Attachment] = ()
    #: True if its loopback is private to the engine namespace. Otherwise all programs with its virtual IP share it.
    private: bool = False
    #: True if its hostname resolves to its virtual IP, so that this address also means only its own engine namespace.
    exclusive: bool = False
    #: Its value for the tag `engine_tags.ACCESS`, or "" if names are flat (not scoped by project or namespace).
    access: str = ""
    #: True if it keeps the engine's DNS and networking: it uses that resolv.conf, and sees that address as its own.
    engine_first: bool = False
    #: True if it has no `appswitch.*` label or annotation.
    plain: bool = False
    #: The name that it would have with flat names, if that differs.
    alias: str = ""
    #: True if the program was started by an exec into the container.
    is_exec: bool = False
    pod_uid: str = ""
    #: True if a NetworkPolicy selected its pod at the last update.
    selected: bool = False
    #: Replaces `ports` while it has a `group` tag that was added later. None if `appswitch.ports` was given.
    group_ports: Sequence[str] | None = None
    #: True if, despite `engine_first`, it has the switch's resolv.conf and hosts, so the table's names come first.
    table_first: bool = False
    #: True if the switch's cgroup hook (`linux/isolation/socket_guard.py`) confines it instead of Landlock.
    guarded: bool = False
    #: Why it takes its engine's network, as causes of `detours.py`. `selected` and `access` can give further ones.
    detours: Sequence[str] = ()
    #: The number of the program that created its network namespace, or 0 if that is its own program.
    first_program: int = 0
    #: True if Docker's DNS server forwards to a server in the container itself.
    is_own_upstream: bool = False
    #: True if the services of this host's Compose projects never lead it to another host (`--service-scope host`).
    has_local_services: bool = False
    #: True if its allow list is that of the container whose network it has joined, and changes with that one.
    inherits_list: bool = False
    #: The addresses of its `attachments` whose link is down.
    down_addresses: Sequence[str] = ()
    #: The DNS servers by its engine's settings, which it cannot edit, unlike `resolvers`. None if they are not known.
    given_resolvers: Sequence[str] | None = None
    #: The search domains that it has started with, and those that belong to its engine (`engine_dns.py`).
    search_domains: Sequence[str] = ()
    engine_domains: Sequence[str] = ()
    #: If it has an allow list, each name and address that its engine's settings add to its /etc/hosts.
    extra_hosts: Sequence[Sequence[str]] = ()
    #: Each network and name by which its engine's DNS server knows it. The network "" stands for all.
    engine_names: Sequence[Sequence[str]] = ()
    #: Each network, alias and neighbour's name of Docker's --link.
    link_aliases: Sequence[Sequence[str]] = ()
    #: Its folder in Docker's data root, where later changes of `engine_names` show. "" for other engines.
    docker_folder: str = ""

    @classmethod
    def from_document(cls, document: Sequence[Any]) -> Container:
        """Parse the JSON form. Raises TypeError if malformed."""
        container = cls(*document)
        return container._replace(attachments=[Attachment(*fields) for fields in container.attachments])

    @property
    def in_pod(self) -> bool:
        return self.owner.startswith(POD)

    @property
    def connected(self) -> list[Attachment]:
        """The attachments whose link is up."""
        return [attached for attached in self.attachments if attached.address not in self.down_addresses]

    @property
    def has_engine_names(self) -> bool:
        """Whether it keeps its engine's resolv.conf, and the server that it addresses is asked before the table."""
        return self.engine_first and not self.table_first

    @property
    def has_multicast(self) -> bool:
        """Whether IPv4 multicast and broadcast cross its engine's network, as under runc."""
        return self.engine_first and self.plain

    @property
    def owns_port_53(self) -> bool:
        """Whether DNS on its loopback is left alone. With an `appswitch.*` label, our names must resolve there."""
        asks_loopback = any(
            is_loopback(pack(server.partition("%")[0])) and server != DOCKER_DNS for server in self.resolvers
        )
        return self.engine_first and (self.plain or self.table_first or not asks_loopback)

    def is_port_open(self, port: int, protocol: str, tags: Tags) -> bool:
        """Return whether clients without an identity may use a port, given the container's current `tags`."""
        ports = self.group_ports if self.ports is None and groups(tags) else self.ports
        return ports is None or f"{port}/{protocol}" in ports


def grantee(program: int, container: Container | None) -> int:
    """Return the number under which a program's DNS answers are granted.

    All programs of a network namespace have the same, because nothing tells which of them has sent a query.
    """
    return (container.first_program if container else 0) or program
