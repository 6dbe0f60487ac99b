"""A program's options, declared once: the flags of `run`, a container's labels, and the `register` request.

Every `appswitch run` imports this module, so whatever only validation needs is imported on use.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Generic, Self, TypeVar, overload

T = TypeVar("T")
_NEVER = float("inf")


class Field(Generic[T]):
    """A descriptor for one option, named `key` in requests and `option` in flags and labels. On a spec, its value."""

    default: T
    choices: tuple[str, ...] = ()

    def __init__(self, metavar: str, help: str, option: str = "") -> None:
        self.metavar, self.help, self.option = metavar, help, option

    def __set_name__(self, owner: type, key: str) -> None:
        self.key, self.option = key, self.option or key.replace("_", "-")
        self.flag = f"--{self.option}"

    @overload
    def __get__(self, spec: None, owner: type) -> Self: ...
    @overload
    def __get__(self, spec: ProgramSpec, owner: type) -> T: ...
    def __get__(self, spec: ProgramSpec | None, owner: type) -> Self | T:
        if spec is None:
            return self
        try:
            return self.parse(spec.given[self]) if self in spec.given else self.default
        except ValueError as error:
            from appswitch.model.identity import Refusal

            raise Refusal(f"{self.flag} {error}") from None

    def parse(self, given: object) -> T:
        """Return the parsed value. Raises ValueError with a message that follows the option's name."""
        raise NotImplementedError

    def encode(self, given: object) -> object:
        """Return the value as a request carries it."""
        return given


class Text(Field[str | None]):
    default = None

    def parse(self, given: object) -> str:
        if not isinstance(given, str):
            raise ValueError("is not a string in the request: use `appswitch run` of the same version")
        return given


class Repeated(Field[tuple[str, ...]]):
    default = ()

    def parse(self, given: object) -> tuple[str, ...]:
        if not isinstance(given, list) or not all(isinstance(item, str) for item in given):
            raise ValueError("is not a list of strings in the request: use `appswitch run` of the same version")
        return tuple(given)


class Flag(Field[bool]):
    """An option without a value. Labels and files write it as true or false."""

    default = False

    def __init__(self, help: str) -> None:
        super().__init__("", help)

    def parse(self, given: object) -> bool:
        if (word := str(given).strip().lower()) not in ("true", "false"):
            raise ValueError(f"takes true or false, not {str(given)[:80]!r}")
        return word == "true"


class OneOf(Field[str]):
    """An option that takes one of a fixed set of values. The first is the default."""

    def __init__(self, metavar: str, help: str, choices: tuple[str, ...]) -> None:
        super().__init__(metavar, help)
        self.choices, self.default = choices, choices[0]

    def parse(self, given: object) -> str:
        if given not in self.choices:
            raise ValueError(f"takes one of {', '.join(self.choices)}, not {str(given)[:80]!r}")
        return str(given)


class When(OneOf):
    """An option that the switch decides by default. Alone it means `always`. Files may also write true or false."""

    def __init__(self, help: str) -> None:
        super().__init__("WHEN", help, ("auto", "always", "never"))

    def parse(self, given: object) -> str:
        return super().parse(self.encode(given))

    def encode(self, given: object) -> object:
        return {"": "always", "true": "always", "false": "never"}.get(str(given).strip().lower(), given)


class Count(Field[int]):
    def __init__(self, help: str, *, default: int, maximum: int) -> None:
        super().__init__("N", f"{help} (default: {default})")
        self.default, self.maximum = default, maximum

    def parse(self, given: object) -> int:
        from appswitch.text.number import whole

        if (number := whole(str(given).strip(), 1, self.maximum)) is None:
            raise ValueError(f"takes a whole number from 1 to {self.maximum}, not {str(given)[:80]!r}")
        return number


class Duration(Field[float]):
    def __init__(self, help: str, *, default: float, limits: tuple[float, float]) -> None:
        shown = "never" if default == _NEVER else f"{default:g}s"
        super().__init__("TIME", f"{help} (default: {shown})")
        self.default, self.limits = default, limits

    def parse(self, given: object) -> float:
        from appswitch.text import duration

        return duration.parse(str(given), *self.limits)

    def encode(self, given: object) -> object:
        from appswitch.text import duration

        try:
            return duration.decimal(self.parse(given))
        except ValueError:
            return given  # the switch reports it


class ProgramSpec:
    """The options that were requested for one program. Reading an attribute raises Refusal if its value is invalid.

    `switch.program_request` checks names, addresses, and how the options combine.
    """

    name = Text("NAME", "the program's name, by which others reach it")
    ip = Text("VIP", "its virtual IPv4 or IPv6 address (default: derived from the name)")
    hostname = Text("NAME", "its own hostname, by which others reach this instance (default: --name)")
    tags = Repeated("KEY=VALUE", "add a tag; programs with `group` tags must share a value to connect", option="tag")
    balance = OneOf(
        "METHOD",
        "load balancing: round-robin or random, which prefer this host's instances; spread, least-connections or "
        "hash, across all hosts",
        ("round-robin", "random", "spread", "least-connections", "hash"),
    )
    weight = Count("its share of its service's connections, 1 to 1000", default=1, maximum=1000)
    exclusive_ports = Flag("share no port with other programs of its name on this host: the second gets EADDRINUSE")
    health = Text(
        "CHECK", "health check; it gets no new clients while this fails: tcp[:PORT], http[:PORT]:/PATH or cmd:COMMAND"
    )
    health_interval = Duration("interval between health checks", default=5.0, limits=(0.1, 3600))
    health_timeout = Duration("timeout of a health check, at most the interval", default=2.0, limits=(0.1, 3600))
    health_failures = Count("consecutive failures that make it unhealthy", default=3, maximum=100)
    health_successes = Count("consecutive passes that make it healthy again", default=2, maximum=100)
    health_cut = Duration(
        "close its incoming connections once it has been unhealthy this long, if another instance is healthy",
        default=_NEVER,
        limits=(0, 86400),
    )
    transport = OneOf(
        "KIND",
        "how it connects on this host: tcp; unix, which is faster, but makes some programs lose data; auto, which is "
        "TCP unless the other side asks for unix; or no-unix, which is like tcp, but connects directly to servers of "
        "the kernel generator (default: as `up --transport`)",
        ("auto", "tcp", "unix", "no-unix"),
    )
    wait_for = Repeated("NAME[:PORT]", "make its connections to this service wait until it is up")
    wait_timeout = Duration("timeout for --wait-for", default=60.0, limits=(1e-9, 366 * 86400))
    wait_in_background = Flag("with --wait-for, let a non-blocking connect() return at once, and complete later")
    expose = Repeated("[[ADDRESS:]HOSTPORT:]PORT", "publish its port at a port of this host")
    at = Repeated("gateways|HOST", "publish at all gateways, or at this one, instead of this host")
    open = Repeated("[HOSTPORT:]PORT", "serve its port as http://NAME.localhost:HOSTPORT, for this host only")
    forward = Flag("offer each TCP port that it listens on at this machine's localhost, to its own user only")
    link = Repeated("ALIAS=NAME", "make ALIAS resolve as NAME does, for this program only")
    sandbox = Flag("confine it to the current folder, and close the network except for --egress-allow")
    egress = OneOf(
        "RULE",
        "connections to addresses outside AppSwitch: allow, gateway or deny (default: as `up --egress`)",
        ("allow", "gateway", "deny"),
    )
    egress_allow = Repeated(
        "DEST[:PORTS]", "allow only these outside destinations: a name, *.name, an address, a range, or @FILE"
    )
    egress_audit = Flag("allow every outside destination, and record those that --egress-allow would deny")
    egress_proxy = Text(
        "URL", "connect to the outside through this HTTP proxy, or `none` (default with a list: as `up --egress-proxy`)"
    )
    direct_dns = Flag("let it query outside DNS servers itself; by default the switch answers in their place")
    host_port = Repeated("PORT|all", "let it connect to this TCP port of the machine's own localhost, or to all")
    allow_renames = Flag("let it move files between folders inside a Landlock sandbox; it then cannot mount anything")
    io_uring = Flag("let it use io_uring; a ring can connect, accept and send only with --generator kernel")
    generator = OneOf(
        "KIND",
        "how its calls are trapped: auto, seccomp, ptrace or kernel (auto: ptrace only if seccomp is unavailable)",
        ("auto", "seccomp", "ptrace", "kernel"),
    )
    restart_calls = OneOf(
        "WHEN",
        "restart trapped calls that a signal interrupts: auto (where that is likely), always or never",
        ("auto", "always", "never"),
    )
    trap_epoll = When(
        "trap epoll_ctl(), so that large servers connect quickly without root: auto (for nginx), always or never"
    )

    def __init__(self, given: Mapping[Field[Any], object]) -> None:
        """Store the values as written, without validating them. A value of None means that the option was not given."""
        self.given = {field: value for field, value in given.items() if value is not None}

    @classmethod
    def from_request(cls, request: Mapping[str, Any]) -> ProgramSpec:
        """Read the options of a `register` request. Unknown keys are ignored: see `control.capabilities`."""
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
