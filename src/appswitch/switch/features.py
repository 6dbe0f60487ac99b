"""The places at which features attach to a switch. `appswitch.assembly` fills them in."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from appswitch.relay.extension import RelayExtension
from appswitch.router.extension import ClusterSecurity
from appswitch.switch.host_identity import HostIdentity
from appswitch.switch.policy.extension import PolicySecurity
from appswitch.switch.supervisor.extension import NewExtensions
from appswitch.switch.supervisor.listeners.listener_sockets import HostListeners
from appswitch.table.connections.inventory import SocketInventory
from appswitch.trap.extension import NewExtension


@dataclass(frozen=True, slots=True)
class Features:
    """What a switch runs beyond its core. With the defaults, it is the paper's design alone."""

    #: Creates the supervisor's extensions.
    supervisor: NewExtensions = lambda context, programs: ()
    #: The extensions of each worker, and of the standby process.
    worker: Sequence[NewExtension] = ()
    #: Imports and returns the class that decides who is a member. Only the router calls this.
    load_cluster_security: Callable[[], type[ClusterSecurity]] = lambda: ClusterSecurity
    #: Keeps the host's keys and certificate as it joins and leaves.
    host_identity: type[HostIdentity] = HostIdentity
    #: Signs and verifies the versions of the policy.
    policy_security: type[PolicySecurity] = PolicySecurity
    #: What the relay does for programs and addresses that its core does not serve.
    relay: type[RelayExtension] = RelayExtension
    #: Lists the sockets that the workers have not recorded.
    sockets: SocketInventory = field(default_factory=SocketInventory)
    #: Hands over listeners that are TCP sockets of the host.
    host_listeners: HostListeners = field(default_factory=HostListeners)
