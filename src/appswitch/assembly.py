"""Lists the features that each process of a switch runs, in the order in which the core calls them."""

from appswitch.features.apps.supervisor.extension import Applications
from appswitch.features.apps.worker.forwarded_listeners import ForwardedListeners
from appswitch.features.apps.worker.listener_reports import ListenerReports
from appswitch.features.apps.worker.localhost_routing import OpenedPorts
from appswitch.features.apps.worker.program_urls import ProgramUrls
from appswitch.features.containers.relay.extension import ContainerRelay
from appswitch.features.containers.supervisor.extension import Containers
from appswitch.features.containers.worker.extension import ContainerNetworks
from appswitch.features.kernel.listener_takeover import KernelListeners
from appswitch.features.kernel.sockets import KernelSockets
from appswitch.features.kernel.supervisor import KernelPrograms
from appswitch.features.kernel.worker.programs import KernelCalls
from appswitch.features.kubernetes.agent_requests import NodeAgent
from appswitch.features.sandbox.supervisor.extension import Sandboxes
from appswitch.features.secure.supervisor import extension as secure
from appswitch.features.secure.supervisor.queries import TrustQueries
from appswitch.switch.features import Features
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.extension import ProgramControl, SupervisorExtension


def _supervisor(context: SupervisorContext, programs: ProgramControl) -> list[SupervisorExtension]:
    containers = Containers(context, programs)
    sandboxes = Sandboxes(context)
    return [
        containers,
        sandboxes,
        NodeAgent(context, containers.namespaces.set_pods),
        Applications(context, programs, sandboxes),
        KernelPrograms(context, programs),
        TrustQueries(),
    ]


FEATURES = Features(
    supervisor=_supervisor,
    container_hooks=ContainerRelay,
    worker=(ContainerNetworks, ListenerReports, ForwardedListeners, KernelCalls, OpenedPorts, ProgramUrls),
    load_cluster_security=secure.load_cluster_security,
    certificate_hooks=secure.HostCertificate,
    policy_security=secure.SignedPolicies,
    kernel_sockets=KernelSockets(),
    kernel_listeners=KernelListeners(),
)
