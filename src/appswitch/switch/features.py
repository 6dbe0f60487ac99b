"""The places at which features attach to a switch. `appswitch.assembly` fills them in."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from appswitch.cluster.router.extension import ClusterSecurity
from appswitch.relay.container_hooks import ContainerHooks
from appswitch.switch.certificate_hooks import CertificateHooks
from appswitch.switch.policy.extension import PolicySecurity
from appswitch.switch.supervisor.extension import NewExtensions
from appswitch.switch.supervisor.listeners.listener_sockets import KernelListenerHooks
from appswitch.table.connections.inventory import KernelSocketInventory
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
    certificate_hooks: type[CertificateHooks] = CertificateHooks
    #: Signs and verifies the versions of the policy.
    policy_security: type[PolicySecurity] = PolicySecurity
    #: What the relay does for containers, and for the addresses that their engines assign.
    container_hooks: type[ContainerHooks] = ContainerHooks
    #: Lists the kernel generator's sockets, which the workers have not recorded.
    kernel_sockets: KernelSocketInventory = field(default_factory=KernelSocketInventory)
    #: Hands over the kernel generator's listeners, which are TCP sockets of the host.
    kernel_listeners: KernelListenerHooks = field(default_factory=KernelListenerHooks)
