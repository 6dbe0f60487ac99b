"""Everything that exists only because 0.9.0 is the previous release. The next release empties this module. No I/O.

0.9.0 tells no release number. It announces the names of its features instead, and expects them from others.
"""

from appswitch.util import release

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

#: The version of a running switch's state (`formats.STATE`).
STATE = 12
#: Its state has these attributes and values for settings that were not given, and whose default is another one now.
CHANGED_DEFAULTS = {"dns-forward": ("dns_forward", "all")}
#: Without these in the reply to `register`, its `run` would leave a program's own Landlock rules unenforced.
REGISTRATION_FLAGS = {"traps_landlock": True, "traps_rulesets": True}
#: Its supervisor opens ports of localhost without `fin_filter`, so a worker adds that to those that it gets.
FILTERS_FINS = False
#: Its workers save a client of such a port without details.
SAVED_CLIENT_DETAILS: list[object] = []
#: The programs that it has started keep the clients of all users, even with an outside name or address.
WITHOUT_PRIVATE_CLAIMS = NUMBER
#: Its workers cannot serve a filter with WAIT_KILLABLE_RECV. `trap/recovery/open_calls.py` serves its programs.
WAIT_FLAGS = 0


def number_of_version(version: object) -> int:
    """Return the release number of a switch or host that tells only its version."""
    return NUMBER if version == release.PREVIOUS_VERSION else release.TOO_OLD


#: A runner's status has these flags. Without them, a command of 0.9.0 asks the user to restart the application.
RUNNER_FLAGS = dict.fromkeys(("input", "reconnect", "hostnames", "dialers", "variables"), True)
#: The status of its runners lacks these keys. Its commands tell no release, and take only one line in each text.
RUNNER_STATUS = {"terminal": False, "exit_code": None}


def number_of_runner(status: dict[str, object]) -> int:
    """Return the release number of a runner whose status tells none. Only 0.9.0's has all the flags."""
    return NUMBER if RUNNER_FLAGS.keys() <= status.keys() else release.TOO_OLD


# Between hosts, and in the replies about them

#: Without this in a `join` request, a switch of 0.9.0 creates an unencrypted cluster.
SECURE_FOUNDING = {"secure": "true"}
#: Without these tags in its gossip, a host of 0.9.0 neither sends queries to this one nor asks it to connect back.
GOSSIP_TAGS = {"queries": "1", "reach": "1"}
#: The end of a secure host's endpoint statement. Without this *level*, 0.9.0 withholds some statements from the host.
ENDPOINT_FIELDS = (2,)
#: An admin of 0.9.0 needs these in a request for a certificate, and a host of 0.9.0 sends them in place of a number.
ENROLLMENT_FIELDS = {"any_range": True, "level": 2}
#: A command of 0.9.0 expects this at the end of a program's attributes in the policy's inventory.
PARTY_FIELDS = (False,)
#: It also expects this in the replies about reservations and about lookups.
NO_OUTDATED_HOSTS = {"outdated": ()}
#: 0.9.0 sends a row in one of these states as "up", with the state in one more field, and expects that of others.
APPENDED_STATES = ("slow", "stalled")
#: 0.9.0 expects these counts of traffic by name under "details", and only the others in a list.
TRAFFIC_DETAILS = {"denied": int, "unresolved": int, "refused_port": int | None, "dns_name": str | None}
#: 0.9.0 may run on such a Python, and each host parses a policy again. `text/toml_version.py` exists only for this.
HOSTS_WITHOUT_TOML_1_1 = "hosts with Python 3.14 or older"


def number_of_enrollment(request: dict[str, object]) -> int:
    """Return the highest release number that a request for a certificate may be from, if it tells none."""
    return NUMBER if ENROLLMENT_FIELDS.items() <= request.items() else release.TOO_OLD


def is_older_version(version: str) -> bool:
    """Return whether a version precedes 0.9.0. A switch of 0.9.0 lists its members' versions, but not their numbers."""
    major, _, rest = version.partition(".")
    minor = rest.partition(".")[0]
    return major == "0" and minor.isdecimal() and int(minor) < 9
