"""A program's options, declared once: the flags of `run`, a container's labels, and the `register` request.

The help, app.toml and each option's checks follow from its declaration (`fields.Field`).
"""

from collections.abc import Mapping
from typing import Any

from appswitch.model.options.fields import NEVER, Count, Duration, Field, Flag, OneOf, Repeated, Text, When
lazy from appswitch.model.options.fields import Traits

IDENTITY, REACHING, PUBLISHING, BALANCING, OUTSIDE, SANDBOX, COMPATIBILITY = GROUPS = (
    "Identity",
    "Reaching other programs",
    "Publishing ports",
    "Load balancing and health",
    "Outside connections",
    "Sandbox",
    "Compatibility and debugging",
)
#: Only a container's first program has ports and a health check.
_HEALTH_CHECK: Traits = {"group": BALANCING, "inherited": False, "harmless": True}


class ProgramSpec:
    """The options that were requested for one program. Reading an attribute raises Refusal if its value is invalid.

    `switch.program_request` checks names, addresses, and how the options combine.
    """

    name = Text("NAME", "the program's name, by which others reach it", group=IDENTITY)
    ip = Text(
        "VIP",
        "its virtual IPv4 or IPv6 address (default: derived from the name)",
        group=IDENTITY,
        inherited=False,
    )
    hostname = Text(
        "NAME",
        "its own hostname, by which others reach this instance (default: --name)",
        group=IDENTITY,
        inherited=False,
        has_label=False,
        needs_python=True,
    )
    tags = Repeated(
        "KEY=VALUE",
        "add a tag; programs with `group` tags must share a value to connect",
        option="tag",
        group=IDENTITY,
        has_label=False,
    )

    wait_for = Repeated(
        "NAME[:PORT]",
        "make its connections to this service wait until it is up",
        group=REACHING,
        harmless=True,
    )
    wait_timeout = Duration(
        "timeout for --wait-for", default=60.0, limits=(1e-9, 366 * 86400), group=REACHING, harmless=True
    )
    wait_in_background = Flag(
        "with --wait-for, let a non-blocking connect() return at once, and complete later",
        group=REACHING,
        harmless=True,
    )
    link = Repeated(
        "ALIAS=NAME",
        "make ALIAS resolve as NAME does, for this program only",
        group=REACHING,
    )
    host_port = Repeated(
        "PORT|all",
        "let it connect to this TCP port of the machine's own localhost, or to all",
        group=REACHING,
        inherited=False,
        has_label=False,
    )
    transport = OneOf(
        "KIND",
        "how it connects on this host: tcp; unix, which is faster, but makes some programs lose data; auto, which is "
        "TCP unless the other side asks for unix; or no-unix, which is like tcp, but connects directly to servers of "
        "the kernel generator (default: as `up --transport`)",
        ("auto", "tcp", "unix", "no-unix"),
        group=REACHING,
        harmless=True,
    )

    open = Repeated(
        "[HOSTPORT:]PORT",
        "serve its port as http://NAME.localhost:HOSTPORT, for this host only",
        group=PUBLISHING,
        inherited=False,
    )
    forward = Flag(
        "offer each TCP port that it listens on at this machine's localhost, to its own user only",
        group=PUBLISHING,
        inherited=False,
        has_label=False,
        in_app_file=False,
    )
    expose = Repeated(
        "[[ADDRESS:]HOSTPORT:]PORT",
        "publish its port at a port of this host",
        group=PUBLISHING,
        inherited=False,
    )
    at = Repeated(
        "gateways|HOST",
        "publish at all gateways, or at this one, instead of this host",
        group=PUBLISHING,
        inherited=False,
    )

    balance = OneOf(
        "METHOD",
        "load balancing: round-robin or random, which prefer this host's instances; spread, least-connections or "
        "hash, across all hosts",
        ("round-robin", "random", "spread", "least-connections", "hash"),
        group=BALANCING,
        harmless=True,
    )
    weight = Count(
        "its share of its service's connections, 1 to 1000",
        default=1,
        maximum=1000,
        group=BALANCING,
        harmless=True,
    )
    exclusive_ports = Flag(
        "share no port with other programs of its name on this host: the second gets EADDRINUSE",
        group=BALANCING,
        harmless=True,
    )
    health = Text(
        "CHECK",
        "health check; it gets no new clients while this fails: tcp[:PORT], http[:PORT]:/PATH or cmd:COMMAND",
        **_HEALTH_CHECK,
    )
    health_interval = Duration("interval between health checks", default=5.0, limits=(0.1, 3600), **_HEALTH_CHECK)
    health_timeout = Duration(
        "timeout of a health check, at most the interval", default=2.0, limits=(0.1, 3600), **_HEALTH_CHECK
    )
    health_failures = Count("consecutive failures that make it unhealthy", default=3, maximum=100, **_HEALTH_CHECK)
    health_successes = Count("consecutive passes that make it healthy again", default=2, maximum=100, **_HEALTH_CHECK)
    health_cut = Duration(
        "close its incoming connections once it has been unhealthy this long, if another instance is healthy",
        default=NEVER,
        limits=(0, 86400),
        group=BALANCING,
        inherited=False,
        harmless=True,
    )

    egress = OneOf(
        "RULE",
        "connections to addresses outside AppSwitch: allow, gateway or deny (default: as `up --egress`)",
        ("allow", "gateway", "deny"),
        group=OUTSIDE,
    )
    egress_allow = Repeated(
        "DEST[:PORTS]",
        "allow only these outside destinations: a name, *.name, an address, a range, or @FILE",
        group=OUTSIDE,
    )
    egress_audit = Flag(
        "allow every outside destination, and record those that --egress-allow would deny",
        group=OUTSIDE,
    )
    egress_proxy = Text(
        "URL",
        "connect to the outside through this HTTP proxy, or `none` (default with a list: as `up --egress-proxy`)",
        group=OUTSIDE,
        inherited=False,
        in_app_file=False,
    )
    direct_dns = Flag(
        "let it query outside DNS servers despite an allow list, and the host's resolvers past the switch",
        group=OUTSIDE,
    )

    sandbox = Flag(
        "confine it to the current folder, and close the network except for --egress-allow",
        group=SANDBOX,
        inherited=False,
        has_label=False,
        in_app_file=False,
    )

    generator = OneOf(
        "KIND",
        "how its calls are trapped: auto, seccomp, ptrace or kernel (auto: ptrace only if seccomp is unavailable)",
        ("auto", "seccomp", "ptrace", "kernel"),
        group=COMPATIBILITY,
        inherited=False,
    )
    restart_calls = OneOf(
        "WHEN",
        "restart trapped calls that a signal interrupts: auto (where that is likely), always or never",
        ("auto", "always", "never"),
        group=COMPATIBILITY,
        harmless=True,
    )
    trap_epoll = When(
        "trap epoll_ctl(), so that large servers connect quickly without root: auto (for nginx), always or never",
        group=COMPATIBILITY,
        harmless=True,
    )
    allow_renames = Flag(
        "let it move files between folders inside a Landlock sandbox; it then cannot mount anything",
        group=COMPATIBILITY,
        inherited=False,
        has_label=False,
        needs_python=True,
    )
    io_uring = Flag(
        "let it use io_uring; a ring can connect, accept and send only with --generator kernel",
        group=COMPATIBILITY,
    )

    def __init__(self, given: Mapping[Field[Any], object]) -> None:
        """Store the values as written, without validating them. A value of None means that the option was not given."""
        self.given = {field: value for field, value in given.items() if value is not None}

    @classmethod
    def from_request(cls, request: Mapping[str, Any]) -> ProgramSpec:
        """Read the options of a `register` request. Unknown keys are ignored, for the next release's sake."""
        options = request.get("options", {})
        return cls({field: (request if field in _TOP_LEVEL else options).get(field.key) for field in FIELDS})

    def request(self) -> dict[str, Any]:
        """Return the spec's part of a `register` request."""
        options: dict[str, object] = {field.key: [] for field in FIELDS if isinstance(field, Repeated)}
        options |= {field.key: field.encode(value) for field, value in self.given.items()}
        return {field.key: options.pop(field.key, None) for field in _TOP_LEVEL} | {"options": options}


FIELDS: tuple[Field[Any], ...] = tuple(field for field in vars(ProgramSpec).values() if isinstance(field, Field))
#: A request has all other fields under "options".
_TOP_LEVEL = (ProgramSpec.name, ProgramSpec.ip, ProgramSpec.hostname, ProgramSpec.tags)
