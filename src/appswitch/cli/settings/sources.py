"""The settings of a switch: their options, and their values with the source of each. `config` collects them."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import NamedTuple

from appswitch.cli.options import VARIABLES, Option, suggestion
from appswitch.cli.settings.parsers import MEANINGS, YES_OR_NO, Meaning, one_of
from appswitch.cluster.serf import OFF, PLAIN
from appswitch.cluster.serf import PORT as SERF_PORT
from appswitch.control.errors import SwitchError
from appswitch.model.gateway import CONNECTIONS
from appswitch.model.virtual_ip import DEFAULT_RANGE
from appswitch.switch import membership
from appswitch.switch.membership import GOSSIP_PORT, LAN, LOCAL, TIMINGS, WAN, Wish
from appswitch.trap.options import EGRESS

NODE_OPTIONS = (
    Option(
        "--node-interface",
        "IF|ADDR",
        "create or rejoin a cluster; other hosts reach this one at this interface or address",
    ),
    Option("--secure", "", "certify each host, and encrypt all traffic between hosts with WireGuard (needs root)"),
    Option("--advertise", "ADDR", "advertise this address instead, as behind NAT"),
    Option("--port-range", "LO-HI", "ports for incoming connections from other hosts (default: any)"),
    Option("--node-name", "NAME", "this host's name in the cluster (default: the hostname and 4 digits)"),
    Option("--gossip-port", "N", f"UDP and TCP port of the cluster's gossip (default: {GOSSIP_PORT})"),
    Option("--timings", "KIND", f"gossip timeouts: {LAN}, {WAN}, or {LOCAL} for one machine (default: {LAN})", TIMINGS),
    Option("--serf", f"KEY|{PLAIN}|{OFF}", f"also join a Serf cluster, whose -encrypt key is KEY (default: {OFF})"),
    Option("--serf-port", "N", f"UDP and TCP port for Serf's members (default: {SERF_PORT})"),
    Option("--serf-join", "ADDR[:PORT]", "the address of a Serf member to join", many=True),
)
JOIN = Option("--join", "TOKEN", "join the cluster of this token, a secret printed by `appswitch token`")
SWITCH_OPTIONS = (
    Option(
        "--range",
        "CIDR",
        f"range of the virtual IPs that are derived from names (default: {DEFAULT_RANGE}, if free on this host)",
    ),
    Option("--per-user", "N", "programs that a user may run at a time, with 4 x N listeners in all (default: 1000)"),
    Option("--workers", "K", "trap workers (default: started on demand, up to one for each CPU, at most 8)"),
    Option("--socket-mode", "MODE", "mode of the control socket, which decides who may run programs (default: 0600)"),
    Option(
        "--socket-group",
        "GROUP",
        "group of the control socket, with mode 0660 (root's default: appswitch, if there is one)",
    ),
    Option("--share", "PATTERN", "names that programs of every user may join, such as 'db-*'", many=True),
    Option("--resolver", "IP[:PORT]", "ask this DNS server instead of the host's", many=True),
    Option("--egress", "RULE", "default of `run --egress`: allow, gateway or deny (default: allow)", EGRESS),
    Option("--egress-gateway", "", "act as an egress gateway for the cluster's programs"),
    Option(
        "--gateway",
        "IF|ADDR",
        "act as an ingress gateway: open the ports that programs publish with `run --at`",
        many=True,
    ),
    Option(
        "--gateway-allow", "USER[:PATTERN]", "allow this user to publish here, all names or those that match", many=True
    ),
    Option("--gateway-connections", "N", f"the gateway's connection limit in each direction (default: {CONNECTIONS})"),
    Option("--proxy-protocol", "CIDR", "load balancers in front of the gateway that send a PROXY header", many=True),
    Option("--metrics", "[ADDR:]PORT", "serve Prometheus metrics at this port (default ADDR: 127.0.0.1)"),
    Option(
        "--log-level", "LEVEL", "debug, info, warning or error (default: info)", ("debug", "info", "warning", "error")
    ),
)


def variable_of(name: str) -> str:
    """That sets it in the environment."""
    return VARIABLES + name.upper().replace("-", "_")


#: All that may stand in a file.
SETTINGS = (*SWITCH_OPTIONS, *NODE_OPTIONS, JOIN)
BY_NAME = {option.name.removeprefix("--"): option for option in SETTINGS}
_VARIABLES = {variable_of(name) for name in BY_NAME}
#: What Kubernetes sets for programs when a service is named appswitch.
_OF_KUBERNETES = re.compile(f"{VARIABLES}(SERVICE_HOST|(SERVICE_)?PORT(_.*)?)")
DEFAULT = "default"


class Setting(NamedTuple):
    """Values, none when nothing is set, and where they come from; `place`: the same as errors name it.

    `layers`: a digest of what the flag, the environment and the file each say, for those that say anything.
    """

    values: tuple[str, ...]
    source: str
    place: str = ""
    layers: tuple[str, ...] = ()


class Settings:
    """By their names, which are those of the flags. `file` is the settings file, which need not exist."""

    def __init__(self, found: dict[str, Setting], file: str = "") -> None:
        self.found, self.file = found, file

    def switch_options(self) -> list[str]:
        """The names of all settings but those of the membership."""
        return [name for name in self.found if BY_NAME[name] in SWITCH_OPTIONS]

    def is_set(self, name: str) -> bool:
        return self.found[name].source != DEFAULT

    def is_from_file(self, name: str) -> bool:
        return self.found[name].source == f"file {self.file}"

    def origin(self, name: str) -> str:
        """As in `membership.SavedOption`."""
        if self.is_from_file(name):
            return self.file
        return membership.ENVIRONMENT if self.found[name].place == variable_of(name) else membership.FLAG

    def with_saved(self, name: str, words: Iterable[str]) -> Settings:
        """A copy with a value from the last start. Raises SwitchError if that is no longer valid."""
        place = f"the saved --{name} (`appswitch up --reset {name}` drops it)"
        try:
            setting = Setting(tuple(read_value(name, word) for word in words), "saved", place)
        except ValueError as error:
            raise SwitchError(f"{place}{error}") from None
        return Settings(self.found | {name: setting}, self.file)

    def one(self, name: str) -> str | None:
        values = self.found[name].values
        return values[-1] if values else None

    def all(self, name: str) -> list[str]:
        return list(self.found[name].values)

    def _set(self, name: str) -> str | None:
        """As `one`, None for a default; several with commas."""
        found = self.found[name]
        return None if found.source == DEFAULT or not found.values else ",".join(found.values)

    def wrong(self, name: str, why: str) -> SwitchError:
        """The error for a setting that cannot be: where it stands, and why."""
        return SwitchError(f"{self.found[name].place}: {why}")

    def wish(self) -> Wish:
        """What is asked for of a cluster."""
        return Wish(
            self.one("join"),
            self.one("node-interface"),
            self.one("advertise"),
            self.one("port-range"),
            self.one("node-name"),
            self._set("gossip-port"),
            self._set("timings"),
            self._set("serf"),
            self._set("serf-port"),
            self._set("serf-join"),
            "true" if self.one("secure") == "true" else None,
        )


def meaning_of(name: str) -> Meaning:
    choices = BY_NAME[name].choices
    return one_of(choices) if choices else MEANINGS[name]


def read_value(name: str, word: object) -> str:
    """The word in its usual form; ValueError with what follows the setting's name in a sentence."""
    meaning = meaning_of(name)
    if isinstance(word, bool) and meaning is YES_OR_NO:
        word = str(word)
    if isinstance(word, str):
        try:
            found = meaning.read(word.strip())
        except ValueError as error:
            raise ValueError(f": {error}") from None
        if found is not None:
            return found
    shown = repr(word) if isinstance(word, str) else str(word).lower()
    raise ValueError(f" takes {meaning.takes}" + ("" if meaning.secret("") else f", not {shown}"))


def mistyped(variables: Iterable[str], others: frozenset[str]) -> list[str]:
    """A sentence for each variable of the environment that is neither a setting's nor one of `others`."""
    known = _VARIABLES | others
    return [
        f"unknown variable {name}{suggestion(name, known, VARIABLES)}: see `appswitch config --help`"
        for name in sorted(variables)
        if name not in known and not _OF_KUBERNETES.fullmatch(name)
    ]
