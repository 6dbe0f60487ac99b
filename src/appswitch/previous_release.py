"""Everything that exists only because 0.9.0 is the previous release. The next release empties this module. No I/O.

0.9.0 tells no release number. It announces the names of its features instead, and expects them from others.
"""

from appswitch import release

NUMBER = release.NUMBER - 1

#: Without these names, a command of 0.9.0 refuses most options, and a host of 0.9.0 omits its clients' identities.
CAPABILITIES = (
    "api",
    "balancing",
    "containers",
    "drain",
    "flows",
    "gateways",
    "health",
    "hostname",
    "policy",
    "settings",
    "apps",
    "generators",
    "owners",
    "focus",
    "host-ports",
    "kernel-bind",
    "reservations",
    "fleets",
    "allow-lists",
    "domains",
    "instances",
    "row-queries",
    "egress-report",
    "hosts-cache",
    "forwarders",
    "cluster-ports",
    "no-unix-transport",
    "wait-in-background",
    "forward",
    "exclusive-ports",
    "health-cut",
    "egress-proxy",
    "direct-dns",
    "sandbox",
    "restart-calls",
    "trap-epoll",
    "io-uring",
)


def number_of_version(version: object) -> int:
    """Return the release number of a switch or host that tells only its version."""
    return NUMBER if version == release.PREVIOUS_VERSION else release.TOO_OLD


#: A runner's status has these flags. Without them, a command of 0.9.0 asks the user to restart the application.
RUNNER_FLAGS = dict.fromkeys(("input", "reconnect", "hostnames", "dialers", "variables"), True)


def number_of_runner(status: dict[str, object]) -> int:
    """Return the release number of a runner whose status tells none. Only 0.9.0's has all the flags."""
    return NUMBER if RUNNER_FLAGS.keys() <= status.keys() else release.TOO_OLD
