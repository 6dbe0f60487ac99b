"""Lists the features that each process of a switch runs, in the order in which the core calls them."""

from appswitch.features.apps.worker.localhost_routing import OpenedPorts
from appswitch.features.containers.relay.extension import ContainerRelay
from appswitch.features.containers.worker.extension import ContainerNetworks
from appswitch.features.kernel.worker.programs import KernelCalls
from appswitch.features.secure.supervisor import extension as secure
from appswitch.switch.features import Features

FEATURES = Features(
    relay=ContainerRelay,
    worker=(ContainerNetworks, KernelCalls, OpenedPorts),
    load_cluster_security=secure.load_cluster_security,
    host_identity=secure.CertifiedIdentity,
    policy_security=secure.SignedPolicies,
)
