"""Collects the settings from their sources: flags override the environment, which overrides the settings file."""

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from appswitch.cli.main import warn
from appswitch.cli.parsing.options import Option, UsageError, Values
from appswitch.cli.settings import file as settings_file
from appswitch.cluster.router.membership import ENVIRONMENT, FLAG
from appswitch.control.errors import SwitchError
from appswitch.switch.settings.spec import SETTINGS, ClusterSpec, Setting, SwitchSpec

CONFIG = Option("--config", "FILE", "settings in TOML (default: see `appswitch config --help`)")
#: The headings under which the help lists the settings.
OPTION_GROUPS = {
    "Cluster": (
        "--node-interface --join --node-name --advertise --port-range --gossip-port --timings --failover-grace"
    ),
    "Encryption": "--secure --unencrypted --tunnel-range --tunnel-mtu --tunnel-ports",
    "Users": "--socket-group --socket-mode --per-user --share",
    "Addresses and egress": (
        "--range --outside-address --resolver --dns-forward --egress --egress-proxy --egress-proxy-password-file"
    ),
    "Gateways": "--egress-gateway --gateway --gateway-allow --gateway-connections --proxy-protocol",
    "Serf": "--serf --serf-port --serf-join",
    "Monitoring and tuning": "--metrics --log-level --workers --transport",
}
#: The settings whose absence allows more. An empty variable, as from a template that lacks a value, may not clear them.
_RESTRICTING = frozenset(
    {
        *("egress", "egress-proxy", "dns-forward", "resolver", "per-user", "socket-mode", "socket-group"),
        *("gateway-connections", "port-range", "tunnel-ports"),
    }
)


class InvalidSetting(UsageError, SwitchError):
    """An invalid value that counts as a usage error (exit code 2), even in the environment or the file."""


class SettingSource(NamedTuple):
    """Where a setting's value comes from."""

    description: str = "default"  # for `config show`
    location: str = ""  # for error messages
    origin: str = FLAG  # saved with the value: FLAG, ENVIRONMENT or the file's path
    #: A hash of each value given (flag, variable, file; the first wins), so that `saved.py` can tell what has changed.
    digests: tuple[str, ...] = ()
    #: Whether an empty variable leaves a restricting setting without a value.
    is_emptied: bool = False


@dataclass(frozen=True)
class Config(SwitchSpec):
    """All settings, with the source of each, sorted by key. The settings `file` need not exist."""

    sources: Mapping[Setting[Any], SettingSource]
    file: str

    @property
    def cluster(self) -> ClusterSpec:
        return ClusterSpec(self.given)

    def is_from_file(self, setting: Setting[Any]) -> bool:
        return self.sources[setting].origin == self.file

    def secrets(self) -> list[str]:
        """Return the values that other users must not see."""
        return [text for setting, texts in self.given.items() for text in texts if setting.parser.is_secret(text)]

    def error(self, setting: Setting[Any], reason: str) -> SwitchError:
        return SwitchError(f"{self.sources[setting].location}: {reason}")


def collect(values: Values, environ: Mapping[str, str], uid: int) -> Config:
    """Read and validate all settings. Raises UsageError or SwitchError."""
    file = settings_file.read(*settings_file.locate(values.one("--config"), environ, uid))
    given, sources = {}, {}
    for key, setting in sorted(SETTINGS.items()):
        flags, variable = values.all(setting.name), environ.get(setting.variable)
        if flags:
            source = SettingSource(f"flag {setting.name}", setting.name)
            given[setting] = _parse(setting, flags if setting.metavar else [True], source)
        elif variable and variable.strip():
            source = SettingSource(f"environment {setting.variable}", setting.variable, ENVIRONMENT)
            given[setting] = _parse(setting, [variable], source)
        elif variable is None and key in file.table:  # an empty variable hides the file's value
            source = SettingSource(f"file {file.path}", f"{file.path}: {key}", file.path)
            given[setting] = _parse(setting, file.values(key, setting.many), source)
        else:
            source = SettingSource(is_emptied=variable is not None and key in _RESTRICTING)
            if key in file.table and source.is_emptied:
                raise lifted_by_empty_variable(setting, f"{key} in {file.path}")
            if key in file.table:
                warn(f"{setting.variable} is empty, so {key} in {file.path} does not apply: unset it to use the file's")
        layers = [("flag", flags or None), ("env", variable), ("file", file.table.get(key))]
        digests = (hashlib.sha256(ascii(layer).encode()).hexdigest()[:16] for layer in layers if layer[1] is not None)
        sources[setting] = source._replace(digests=tuple(digests))
    return Config(given, sources, file.path)


def lifted_by_empty_variable(setting: Setting[Any], restriction: str) -> SwitchError:
    return SwitchError(
        f"{setting.variable} is empty, which would lift the restriction of {restriction}: give the variable a value, "
        "or unset it"
    )


def _parse(setting: Setting[Any], values: Sequence[object], source: SettingSource) -> tuple[str, ...]:
    if setting.many:
        values = [item for value in values for item in _split_at_commas(value)]
    try:
        return tuple(setting.parse(value, source.location) for value in values)
    except ValueError as error:
        raise (InvalidSetting if setting.usage_error else SwitchError)(str(error)) from None


def _split_at_commas(value: object) -> Sequence[object]:
    items = [item for item in value.split(",") if item.strip()] if isinstance(value, str) else []
    return items or [value]
