"""What a switch supports. It announces the same names to commands (`status`) and to the other hosts.

Add a name for each feature that an older switch would ignore or misread. An option of `run` brings its own.
"""

from appswitch import previous_release

ADDED_IN_0_2 = ("api", "balancing", "containers", "drain", "flows", "gateways", "health", "hostname", "policy")
OWNERS, RESERVATIONS, HOST_PORTS = "owners", "reservations", "host-ports"
#: Ephemeral tokens, `members remove --keep-token` and `trust rotate`.
FLEETS = "fleets"
#: The kernel generator traps bind(), and has other BPF maps than in 0.3.0.
KERNEL_BIND = "kernel-bind"
#: `--egress-allow` and `--egress-audit`, and `domain` in policies.
ALLOW_LISTS, DOMAINS = "allow-lists", "domains"
#: Addresses that lead to one program of a name.
INSTANCES = "instances"
#: The relay says whether its host has the row of a new listener.
ROW_QUERIES = "row-queries"
EGRESS_REPORT = "egress-report"
HOSTS_CACHE = "hosts-cache"
#: The tags, the health reports and the private ports of `appswitch forward`.
FORWARDERS = "forwarders"
#: `exclusive-ports = "cluster"` in an application file.
CLUSTER_PORTS = "cluster-ports"
#: `--transport no-unix`.
NO_UNIX_TRANSPORT = "no-unix-transport"
_ADDED_IN_0_3 = ("settings", "apps", "generators", OWNERS)
_ADDED_IN_0_4 = ("focus", HOST_PORTS, KERNEL_BIND, RESERVATIONS, FLEETS, ALLOW_LISTS, DOMAINS)
_ADDED_IN_0_5 = (INSTANCES, ROW_QUERIES, EGRESS_REPORT)
_ADDED_IN_0_6 = (HOSTS_CACHE,)
_ADDED_IN_0_7 = (FORWARDERS,)
_ADDED_IN_0_8 = (CLUSTER_PORTS,)
_ADDED_IN_0_9 = (NO_UNIX_TRANSPORT,)
_OF_FEATURES = (
    *ADDED_IN_0_2,
    *_ADDED_IN_0_3,
    *_ADDED_IN_0_4,
    *_ADDED_IN_0_5,
    *_ADDED_IN_0_6,
    *_ADDED_IN_0_7,
    *_ADDED_IN_0_8,
    *_ADDED_IN_0_9,
)
CURRENT = previous_release.CAPABILITIES


def of_host(announcement: object) -> frozenset[str]:
    """Read another host's announcement. Released versions list no names: 0.1.0 sends nothing, and 0.2.0 sends True."""
    if isinstance(announcement, list):
        return frozenset(name for name in announcement if isinstance(name, str))
    return frozenset(() if announcement is None else ADDED_IN_0_2)
