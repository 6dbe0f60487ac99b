"""The settings of `appswitch up`, declared once: flag, help, variable, file key, parser, default and comparison."""

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Self, overload

from appswitch.cluster import serf as serf_cluster
from appswitch.cluster.router.membership import DEFAULT_TIMINGS, GOSSIP_PORT
from appswitch.control.errors import SwitchError
from appswitch.model.cluster.failover import DEFAULT_GRACE
from appswitch.model.cluster.gateway import DEFAULT_MAX_CONNECTIONS
from appswitch.model.identity import Refusal
from appswitch.model.options import dns_forward as dns_forwarding
from appswitch.model.options import proxy
from appswitch.model.secure import tunnel
from appswitch.model.virtual_ip import DEFAULT_RANGE
from appswitch.switch.settings import parsers
from appswitch.switch.user_limits import PER_USER
from appswitch.trap.options import ALLOW, AUTO, EGRESS, TRANSPORTS
from appswitch.util.text.command_line import Option


class Setting[T](Option):
    """One setting. On the class it is this declaration; on a spec it is the converted value, or the default.

    The flag `--per-user` has the `key` per-user in the settings file, and the `variable` APPSWITCH_PER_USER.
    `compare` maps the values to the form in which `up` compares them with those of a running switch.
    `usage_error`: an invalid value gives exit code 2 rather than 1. `needs_gateway`: it is valid only with --gateway.
    """

    def __init__(
        self,
        usage: str,
        help: str,
        parser: parsers.Parser[T],
        default: str | int = "",
        *,
        compare: Callable[[Sequence[str]], list[str]] = list,
        usage_error: bool = False,
        needs_gateway: bool = False,
    ) -> None:
        flag, _, metavar = usage.partition(" ")
        if default and metavar and "(default" not in help:
            help += f" (default: {default})"
        super().__init__(flag, metavar, help, parser.choices)
        self.key = flag.removeprefix("--")
        self.variable = f"APPSWITCH_{self.key.upper().replace('-', '_')}"
        self.parser, self.default, self.compare = parser, () if default == "" else (str(default),), compare
        self.usage_error, self.needs_gateway = usage_error, needs_gateway

    def __set_name__(self, owner: type, attribute: str) -> None:
        self.attribute = attribute

    @overload
    def __get__(self, spec: None, owner: type) -> Self: ...
    @overload
    def __get__(self, spec: Spec, owner: type) -> T: ...
    def __get__(self, spec: Spec | None, owner: type) -> Self | T:
        return self if spec is None else self.convert(spec.texts(self))

    def convert(self, texts: tuple[str, ...]) -> T:
        return self.parser.convert(texts[0] if texts else "")

    def parse(self, value: object, location: str) -> str:
        """Return the canonical text of one value. Raises ValueError with a message that starts with `location`."""
        if isinstance(value, bool) and not self.metavar:
            value = str(value)
        try:
            if isinstance(value, str) and (text := self.parser.normalize(value.strip())) is not None:
                return text
        except (ValueError, Refusal, SwitchError) as error:
            raise ValueError(f"{location}: {error}") from error
        actual = repr(value) if isinstance(value, str) else str(value).lower()
        suffix = "" if self.parser.is_secret("") else f", not {actual}"
        raise ValueError(f"{location} takes {self.parser.expected}{suffix}")


class ListSetting(Setting[tuple[str, ...]]):
    """A repeatable setting. Unless it is `ordered`, its values are compared as a set."""

    def __init__(self, usage: str, help: str, parser: parsers.Parser[Any], ordered: bool = False, **flags: Any) -> None:
        super().__init__(usage, help, parser, compare=list if ordered else lambda texts: sorted(set(texts)), **flags)
        self.many = True

    def convert(self, texts: tuple[str, ...]) -> tuple[str, ...]:
        return texts


@dataclass(frozen=True)
class Spec:
    """Values of settings. `given` has the canonical texts of those that are set, and may include secrets."""

    given: Mapping[Setting[Any], tuple[str, ...]] = field(repr=False)

    def texts(self, setting: Setting[Any]) -> tuple[str, ...]:
        return self.given.get(setting, setting.default)

    def get[T](self, setting: Setting[T], if_absent: T) -> T:
        """Return the setting's value if it was given, and otherwise `if_absent` rather than its default."""
        return setting.convert(self.given[setting]) if setting in self.given else if_absent

    def with_value(self, setting: Setting[Any], *values: object) -> Self:
        """Return a copy in which the setting has these values, which must be valid."""
        texts = tuple(str(value).lower() if isinstance(value, bool) else str(value) for value in values)
        return replace(self, given={**self.given, setting: texts})


def _effective_gid(texts: Sequence[str]) -> list[str]:
    return [str(parsers.group_id(texts[0]) if texts else os.getegid())]


class SwitchSpec(Spec):
    """The settings of the switch itself. Attribute names are stored as keys, and must survive upgrades."""

    network = Setting(
        "--range CIDR",
        f"range of the virtual IPs that are derived from names (default: {DEFAULT_RANGE}, if free on this host)",
        parsers.VIRTUAL_RANGE,
        DEFAULT_RANGE,
        usage_error=True,
    )
    outside_addresses = ListSetting(
        "--outside-address ADDR|CIDR",
        "real servers in that range, or one at a link-local address, such as a cloud's metadata service",
        parsers.OUTSIDE_ADDRESS,
        usage_error=True,
    )
    per_user = Setting(
        "--per-user N",
        "programs that a user may run at a time, with 4 x N listeners in all",
        parsers.number(1, 1_000_000),
        PER_USER,
        usage_error=True,
    )
    #: Its default depends on the host, so read it only from a switch's `Settings`.
    workers = Setting(
        "--workers K",
        "trap workers (default: started on demand, up to one for each CPU, at most 8)",
        parsers.number(1, 64),
        usage_error=True,
    )
    socket_mode = Setting(
        "--socket-mode MODE",
        "mode of the control socket, which decides who may run programs",
        parsers.MODE,
        "0600",
        usage_error=True,
    )
    socket_gid = Setting(
        "--socket-group GROUP",
        "group of the control socket, with mode 0660 (root's default: appswitch, if there is one)",
        parsers.GROUP,
        compare=_effective_gid,
        usage_error=True,
    )
    shared = ListSetting(
        "--share PATTERN", "names that programs of every user may join, such as 'db-*'", parsers.NAME_PATTERN
    )
    upstreams = ListSetting(
        "--resolver IP[:PORT]",
        "ask this DNS server instead of the host's",
        parsers.DNS_SERVER,
        ordered=True,
        usage_error=True,
    )
    egress = Setting(
        "--egress RULE", "default of `run --egress`: allow, gateway or deny", parsers.one_of(*EGRESS), ALLOW
    )
    egress_proxy = Setting(
        "--egress-proxy URL",
        "default of `run --egress-proxy`, for programs with an allow list",
        parsers.PROXY,
        proxy.NONE,
    )
    egress_proxy_password_file = Setting(
        "--egress-proxy-password-file FILE", "read the password for that proxy from this file", parsers.FILE
    )
    dns_forward = Setting(
        "--dns-forward NAMES",
        "outside names that programs may look up: auto (none, if a program may reach no outside address), all, or "
        "only those allowed by its --egress and the policy",
        parsers.one_of(*dns_forwarding.VALUES),
        dns_forwarding.AUTO,
    )
    transport = Setting(
        "--transport KIND",
        "default of `run --transport`: auto, tcp, unix or no-unix; some programs lose data with unix",
        parsers.one_of(*TRANSPORTS),
        AUTO,
    )
    failover_grace = Setting(
        "--failover-grace TIME|off",
        "reset a connection whose data has waited this long for a failed host, if its service runs elsewhere",
        parsers.TIME_OR_OFF,
        DEFAULT_GRACE,
    )
    egress_gateway = Setting(
        "--egress-gateway", "act as an egress gateway for the cluster's programs", parsers.BOOLEAN, "false"
    )
    ingress = ListSetting(
        "--gateway IF|ADDR",
        "act as an ingress gateway: open the ports that programs publish with `run --at`",
        parsers.INGRESS,
    )
    publishers = ListSetting(
        "--gateway-allow USER[:PATTERN]",
        "allow this user to publish here, all names or those that match",
        parsers.PUBLISHER,
        needs_gateway=True,
    )
    connections = Setting(
        "--gateway-connections N",
        "the gateway's connection limit in each direction",
        parsers.number(1, 1_000_000),
        DEFAULT_MAX_CONNECTIONS,
    )
    balancers = ListSetting(
        "--proxy-protocol CIDR",
        "load balancers in front of the gateway that send a PROXY header",
        parsers.NETWORK,
        needs_gateway=True,
    )
    metrics = Setting(
        "--metrics [ADDR:]PORT",
        "serve Prometheus metrics at this port (default ADDR: 127.0.0.1)",
        parsers.LISTEN_ADDRESS,
    )
    log_level = Setting(
        "--log-level LEVEL",
        "debug, info, warning or error",
        parsers.one_of("debug", "info", "warning", "error"),
        "info",
    )

    @property
    def proxy_server(self) -> proxy.ProxyServer | None:
        return proxy.parse_option(self.egress_proxy)

    def comparable(self) -> dict[str, list[str]]:
        """Return each setting's value by key, in a form that can be compared and given again."""
        return {setting.key: setting.compare(self.texts(setting)) for setting in SWITCH_SETTINGS}


class ClusterSpec(Spec):
    """The settings of this host's cluster membership. An attribute's name is its key in a `join` request."""

    interface = Setting(
        "--node-interface IF|ADDR",
        "create or rejoin a cluster; other hosts reach this one at this interface or address",
        parsers.INTERFACE,
    )
    secure = Setting(
        "--secure",
        "accept only a cluster that encrypts its traffic with WireGuard, as a new one does by default",
        parsers.BOOLEAN,
    )
    unencrypted = Setting(
        "--unencrypted",
        "create a cluster without encryption, which needs neither root nor WireGuard",
        parsers.BOOLEAN,
    )
    tunnel_range = Setting(
        "--tunnel-range CIDR",
        f"the hosts' addresses inside the tunnel of a new cluster (default: {tunnel.NETWORK})",
        parsers.TUNNEL_RANGE,
    )
    tunnel_mtu = Setting(
        "--tunnel-mtu N|auto", "upper limit of the tunnel's MTU, which follows each path", parsers.TUNNEL_MTU, "auto"
    )
    tunnel_ports = Setting(
        "--tunnel-ports own|all",
        "which ports of this host members reach through the tunnel: AppSwitch's own, or all (default: own, but all in "
        "a cluster that is older than this option)",
        parsers.one_of(*tunnel.PORT_MODES),
    )
    advertise = Setting("--advertise ADDR", "advertise this address instead, as behind NAT", parsers.REACHABLE_ADDRESS)
    port_range = Setting(
        "--port-range LO-HI", "ports for incoming connections from other hosts (default: any)", parsers.PORT_RANGE
    )
    name = Setting(
        "--node-name NAME", "this host's name in the cluster (default: the hostname and 4 digits)", parsers.HOST_NAME
    )
    gossip_port = Setting("--gossip-port N", "UDP and TCP port of the cluster's gossip", parsers.PORT, GOSSIP_PORT)
    timings = Setting(
        "--timings KIND",
        "gossip timeouts: lan, wan, or local for one machine",
        parsers.one_of("lan", "wan", "local"),
        DEFAULT_TIMINGS,
    )
    serf = Setting(
        "--serf KEY|plain|off", "also join a Serf cluster, whose -encrypt key is KEY", parsers.SERF, serf_cluster.OFF
    )
    serf_port = Setting("--serf-port N", "UDP and TCP port for Serf's members", parsers.PORT, serf_cluster.PORT)
    serf_join = ListSetting("--serf-join ADDR[:PORT]", "the address of a Serf member to join", parsers.SERF_AGENT)
    token = Setting(
        "--join TOKEN", "join the cluster of this token, a secret printed by `appswitch token`", parsers.TOKEN
    )

    @property
    def wants_cluster(self) -> bool:
        """Whether these settings ask for a cluster. The others only adjust a membership."""
        return bool(self.token or self.interface or self.advertise or self.secure or self.serf != serf_cluster.OFF)

    @property
    def declines_encryption(self) -> bool:
        """Whether a new cluster is to be unencrypted. `secure = false` says so too, and `secure = true` prevails."""
        return not self.get(ClusterSpec.secure, not self.unencrypted)

    def request(self) -> dict[str, str]:
        """Return the settings for a `join` request, without the unset ones and those that decline encryption."""
        texts = {
            setting.attribute: ",".join(self.given[setting])
            for setting in CLUSTER_SETTINGS
            if self.given.get(setting) and setting is not ClusterSpec.unencrypted
        }
        return {key: text for key, text in texts.items() if key != "secure" or self.secure}

    def founding_request(self) -> dict[str, str]:
        """Return the settings for a `join` request that may create a cluster."""
        return self.request() | ({"secure": "false"} if self.declines_encryption else {})

    @classmethod
    def from_request(cls, request: Mapping[str, str | None]) -> Self:
        """Parse the settings of a `join` request. Raises SwitchError if a key is unknown or a value is invalid."""
        settings = {setting.attribute: setting for setting in CLUSTER_SETTINGS}
        if not request.keys() <= settings.keys():
            raise SwitchError("the request is malformed: use `appswitch` of the same version")
        given = {}
        try:
            for setting, text in ((settings[key], text) for key, text in request.items() if text is not None):
                parts = text.split(",") if setting.many else [text]
                given[setting] = tuple(setting.parse(part, setting.name) for part in parts)
        except ValueError as error:
            raise SwitchError(str(error.__cause__ or error)) from None  # a parser's own reason needs no flag
        return cls(given)


SWITCH_SETTINGS = tuple(setting for setting in vars(SwitchSpec).values() if isinstance(setting, Setting))
CLUSTER_SETTINGS = tuple(setting for setting in vars(ClusterSpec).values() if isinstance(setting, Setting))
SETTINGS = {setting.key: setting for setting in (*SWITCH_SETTINGS, *CLUSTER_SETTINGS)}
