"""The options of a program (`appswitch run`) and the settings of a worker (`appswitch up`), as plain values."""

from dataclasses import dataclass, field
from typing import Any, NamedTuple

from appswitch.model.apps.opening import Opening
from appswitch.model.options import dns_forward as dns_forwarding
from appswitch.model.options.exposure import Exposure
from appswitch.model.options.health import Check
from appswitch.model.options.host_ports import HostPorts
from appswitch.model.options.program_spec import ProgramSpec
from appswitch.model.options.proxy import NO_PROXIES, Proxies
from appswitch.model.options.publication import GatewayPort
from appswitch.model.service import KERNEL_LISTENER
from appswitch.model.virtual_ip import DEFAULT_RANGE
from appswitch.util.text.annotated import fields_of, from_json, to_json

AUTO, TCP, UNIX, NO_UNIX = TRANSPORTS = ProgramSpec.transport.choices
ALLOW, GATEWAY, DENY = EGRESS = ProgramSpec.egress.choices
SECCOMP, PTRACE, KERNEL = ProgramSpec.generator.choices[1:]
ALWAYS, NEVER = ProgramSpec.restart_calls.choices[1:]


def unix_is_wanted(client_transport: str, service_transport: str) -> bool:
    """Return whether a connection on this host should use a Unix pair: one side asks for it, and neither forbids it."""
    requested = {client_transport, service_transport}
    return UNIX in requested and requested.isdisjoint((TCP, NO_UNIX, KERNEL_LISTENER))


def may_dial_gates(transport: str, egress: str, has_allow_list: bool, is_sandboxed: bool) -> bool:
    """Return whether a client with these options may connect straight to a listener of the kernel generator.

    That replaces its socket with one of the host, which a restricted program must not get without need.
    """
    return transport != TCP and egress != DENY and not has_allow_list and not is_sandboxed


class WaitFor(NamedTuple):
    """A service for which a program's connects wait. A `port` of 0 means any. `vip` is derived from the name."""

    name: str
    port: int
    vip: bytes


@dataclass(frozen=True, slots=True)
class ProgramOptions:
    """A `ProgramSpec`'s options after validation, as workers use them and as they are stored across restarts.

    Connects to the services in `wait_for` wait for up to `wait_timeout` seconds each. `expose` has the ports of this
    host that lead to the program, `open` those shared by HTTP Host name, and `publish` those of the gateways in `at`.
    `link` maps aliases to names. `generator` is how its calls are intercepted, never `auto`. `host_port` has the ports
    of the machine's localhost that it may connect to. `egress_allow` is its allow list as `allow_list.normalize`
    returns it, or "" if it has none. With `egress_audit` it always has one, which only records.
    """

    transport: str = ProgramSpec.transport.default
    balance: str = ProgramSpec.balance.default
    egress: str = ProgramSpec.egress.default
    wait_for: tuple[WaitFor, ...] = ()
    wait_timeout: float = ProgramSpec.wait_timeout.default
    expose: tuple[Exposure, ...] = ()
    weight: int = ProgramSpec.weight.default
    health: Check | None = None
    publish: tuple[GatewayPort, ...] = ()
    at: tuple[str, ...] = ()
    open: tuple[Opening, ...] = ()
    link: dict[str, str] = field(default_factory=dict)
    generator: str = SECCOMP
    host_port: HostPorts = ()
    egress_allow: str = ""
    egress_audit: bool = False
    restart_calls: str = NEVER
    exclusive_ports: bool = False
    proxies: Proxies = NO_PROXIES
    sandbox: bool = False
    forward: bool = False
    wait_in_background: bool = False
    health_cut: float | None = None
    direct_dns: bool = False
    #: The aliases in `link` whose name is looked up outside while no program has it.
    outside_links: tuple[str, ...] = ()
    #: Once the program is admitted, `auto` means that the switch has chosen the trap.
    trap_epoll: str = NEVER
    io_uring: bool = False

    @property
    def traps_epoll(self) -> bool:
        """Whether its filter traps epoll_ctl()."""
        return self.trap_epoll != NEVER

    @property
    def restarts_all_calls(self) -> bool:
        """Whether it is traced from its start. No program expects EINTR from epoll_ctl()."""
        return self.restart_calls == ALWAYS or self.traps_epoll

    @property
    def restricts_egress(self) -> bool:
        return self.enforces_allow_list or self.egress == "deny"

    @property
    def enforces_allow_list(self) -> bool:
        """Whether it has an allow list that is enforced."""
        return bool(self.egress_allow) and not self.egress_audit

    @property
    def allows_signal_tracer(self) -> bool:
        """Whether the program may get a signal tracer. The ptrace generator's tracer does the same work."""
        return self.restart_calls != NEVER and self.generator != PTRACE

    @property
    def listener_transport(self) -> str:
        """The transport in its listeners' rows. For a server, `no-unix` is `tcp`."""
        return TCP if self.transport == NO_UNIX else self.transport

    def linked(self, name: str) -> str:
        """Return the name that an alias stands for in this program, or the name itself."""
        return self.link.get(name, name)

    def host_ports(self, port: int) -> frozenset[object]:
        """Return a value for each port of this host or of a gateway that leads outside clients to the TCP `port`."""
        exposed = (place for item in self.expose if item.port == port for place in item.places())
        opened = (item for item in self.open if item.port == port)
        published = ((item.name, gateway) for item in self.publish if item.inner == port for gateway in self.at)
        return frozenset((*exposed, *opened, *published))

    def message(self) -> dict[str, Any]:
        """Encode the options for a worker and for the table. Those that have their defaults are omitted."""
        values = {name: getattr(self, name) for name in fields_of(ProgramOptions)}
        return {name: to_json(value) for name, value in values.items() if value != getattr(_DEFAULTS, name)}

    @classmethod
    def from_message(cls, message: dict[str, Any]) -> ProgramOptions:
        kinds = fields_of(ProgramOptions)
        return cls(**{name: from_json(kinds.get(name), value) for name, value in message.items()})


_DEFAULTS = ProgramOptions()


@dataclass(frozen=True, slots=True)
class WorkerSettings:
    """The settings of one worker. Its files are below the run directory, which is also its working directory.

    `listeners_per_user` does not apply to root or the switch's owner. A worker that is `on_demand` exits when idle.
    The properties are paths: `ends` records connected sockets, `turns` round-robin positions, `pending` open calls,
    and `touched` the options that were set on unconnected sockets.
    """

    run_dir: str
    index: int
    workers: int
    virtual_range: str = DEFAULT_RANGE
    listeners_per_user: int = 4000
    on_demand: bool = False
    #: The DNS servers that replace the host's (`up --resolver`).
    upstreams: tuple[str, ...] = ()
    outside_addresses: tuple[str, ...] = ()
    #: The descriptor of the epoll reader's program (linux/bpf/epoll_reader/), or -1.
    epoll_reader: int = -1
    dns_forward: str = dns_forwarding.AUTO

    @property
    def table(self) -> str:
        return f"{self.run_dir}/table"

    @property
    def counters(self) -> str:
        return f"{self.run_dir}/stats/worker-{self.index}"

    @property
    def ends(self) -> str:
        return f"{self.run_dir}/state/ends-{self.index}"

    @property
    def others_ends(self) -> list[str]:
        return [f"{self.run_dir}/state/ends-{index}" for index in range(self.workers) if index != self.index]

    @property
    def touched(self) -> str:
        return f"{self.run_dir}/state/touched-{self.index}"

    @property
    def turns(self) -> str:
        return f"{self.run_dir}/state/turns-{self.index}"

    @property
    def pending(self) -> str:
        return f"{self.run_dir}/state/pending-{self.index}"
