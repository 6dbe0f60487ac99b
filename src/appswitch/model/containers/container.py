"""What the switch knows of a program that runs in a container."""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence
from typing import Any, NamedTuple

from appswitch.model.address import is_loopback, pack, unpack
from appswitch.model.identity import Tags
from appswitch.model.policy.groups import groups

#: With whose rights a worker acts for a container: its root has fewer than the host's.
NOBODY = 65534
#: How `Container.owner` begins for a container of a pod, and of a Compose project.
POD, PROJECT = "pod ", "project "
#: Where containers find Docker's resolver.
DOCKER_DNS = "127.0.0.11"
#: The name of Docker's default network.
DOCKER_BRIDGE = "bridge"


class Attachment(NamedTuple):
    """An address that the engine has given a container, with its prefix length.

    `network`: the engine's name for that network; "" if it is not known. `internal`: it does not lead outside.
    `isolated`: the engine may keep its members apart. `routed`: its addresses mean the same on other hosts, as those
    of pods and of overlay networks do.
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
    """One program's. `model.containers.sandbox` has what the containers of a pod have in common."""

    #: The engine's.
    id: str
    #: Its pod or Compose project, if any.
    owner: str
    #: The first one on the engine's network, if any.
    address: str
    #: Those that are open there to clients without an identity, as 80/tcp; None: all.
    ports: Sequence[str] | None
    #: The DNS servers that the engine gave it.
    resolvers: Sequence[str] = ()
    #: The cookie of the network namespace that the engine made. A pod's containers have the same.
    sandbox: int = 0
    #: The supervisor keeps these up to date; other processes read the sandbox's record.
    attachments: Sequence[Attachment] = ()
    #: Its loopback belongs to the sandbox. Otherwise it is shared by virtual IP, as that of any program is.
    private: bool = False
    #: Its hostname leads to its virtual IP, so that address means the sandbox alone, too.
    exclusive: bool = False
    #: See `engine_tags`; "" with flat names.
    access: str = ""
    #: It has the engine's resolv.conf, and shows the engine's address as its own.
    engine_first: bool = False
    #: It has no `appswitch.*` key.
    plain: bool = False
    #: The name that it would have with flat names, if that is another.
    alias: str = ""
    #: This program was started by an exec.
    is_exec: bool = False
    pod_uid: str = ""
    #: A NetworkPolicy selected its pod when that was last known.
    selected: bool = False
    #: What replaces `ports` while it has a group that it got later; None if `appswitch.ports` was given.
    group_ports: Sequence[str] | None = None

    @classmethod
    def of(cls, document: Sequence[Any]) -> Container:
        """From JSON. Released versions wrote the first five fields. Raises TypeError."""
        found = cls(*document)
        return found._replace(attachments=[Attachment(*each) for each in found.attachments])

    @property
    def in_pod(self) -> bool:
        return self.owner.startswith(POD)

    @property
    def owns_port_53(self) -> bool:
        """Whether DNS on its loopback is its own business. With a key it must find names even if it asks there."""
        asks_loopback = any(is_loopback(pack(each.partition("%")[0])) and each != DOCKER_DNS for each in self.resolvers)
        return self.engine_first and (self.plain or not asks_loopback)

    def opens(self, port: int, protocol: str, tags: Tags) -> bool:
        """`tags`: those that it has now."""
        ports = self.group_ports if self.ports is None and groups(tags) else self.ports
        return ports is None or f"{port}/{protocol}" in ports
