"""Settings of the switch, from flags, the environment, a file and defaults; `appswitch config show` tells which."""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from appswitch.cli import plan, saved_settings, settings_file
from appswitch.cli.main import OTHER_VARIABLES, VARIABLES, warn
from appswitch.cli.meanings import MEANINGS, YES_OR_NO, Meaning, one_of
from appswitch.cli.options import OUTPUT, RUN_DIR, Command, Option, UsageError, Values, suggestion
from appswitch.cli.output import report
from appswitch.cli.settings_file import File
from appswitch.cluster.serf import OFF, PLAIN
from appswitch.cluster.serf import PORT as SERF_PORT
from appswitch.model.gateway import CONNECTIONS
from appswitch.model.identity import DEFAULT_RANGE
from appswitch.switch import client, membership
from appswitch.switch.membership import GOSSIP_PORT, LAN, LOCAL, TIMINGS, WAN, Wish
from appswitch.switch.paths import SwitchError
from appswitch.trap.options import EGRESS

CONFIG = Option("--config", "FILE", "settings in TOML (default: see `appswitch config --help`)")
NODE_OPTIONS = (
    Option("--node-interface", "IF|ADDR", "be in a cluster; others reach this host at this interface or address"),
    Option("--advertise", "ADDR", "tell others this address instead (address translation)"),
    Option("--port-range", "LO-HI", "ports for connections from other hosts (default: any)"),
    Option("--node-name", "NAME", "this host's name in the cluster (default: the hostname and 4 digits)"),
    Option("--gossip-port", "N", f"UDP and TCP port of the cluster's gossip (default: {GOSSIP_PORT})"),
    Option("--timings", "KIND", f"of the gossip: {LAN}, {WAN} or {LOCAL}, one machine (default: {LAN})", TIMINGS),
    Option("--serf", f"KEY|{PLAIN}|{OFF}", f"be in a Serf cluster, too: KEY as of its -encrypt (default: {OFF})"),
    Option("--serf-port", "N", f"UDP and TCP port for Serf's members (default: {SERF_PORT})"),
    Option("--serf-join", "ADDR[:PORT]", "where one of them is", many=True),
)
JOIN = Option("--join", "TOKEN", "join the cluster of this token, a secret printed by `appswitch token`")
SWITCH_OPTIONS = (
    Option("--range", "CIDR", f"of derived virtual addresses (default: {DEFAULT_RANGE}, if free on this host)"),
    Option("--per-user", "N", "programs that a user may run at a time, with 4 x N listeners in all (default: 1000)"),
    Option("--workers", "K", "trap workers (default: 1 on up to two CPUs, else half of them, at most 4)"),
    Option("--socket-mode", "MODE", "mode of the control socket: who may run programs (default: 0600)"),
    Option("--socket-group", "GROUP", "its group, with mode 0660 (root's default: appswitch, if there is one)"),
    Option("--share", "PATTERN", "names that programs of every user may join, such as 'db-*'", many=True),
    Option("--resolver", "IP[:PORT]", "ask this DNS server instead of the host's", many=True),
    Option("--egress", "RULE", "default of `run --egress`: allow, gateway or deny (default: allow)", EGRESS),
    Option("--egress-gateway", "", "be a way out for the cluster's programs"),
    Option("--gateway", "IF|ADDR", "be a way in: open here what programs publish with `run --at`", many=True),
    Option("--gateway-allow", "USER[:PATTERN]", "this user may publish here, all names or such", many=True),
    Option("--gateway-connections", "N", f"connections of the gateway at a time (default: {CONNECTIONS})"),
    Option("--proxy-protocol", "CIDR", "load balancers before the gateway, which send a PROXY header", many=True),
    Option("--metrics", "[ADDR:]PORT", "serve metrics for Prometheus there (default ADDR: 127.0.0.1)"),
    Option(
        "--log-level", "LEVEL", "debug, info, warning or error (default: info)", ("debug", "info", "warning", "error")
    ),
)


def _variable(name: str) -> str:
    """That sets it in the environment."""
    return VARIABLES + name.upper().replace("-", "_")


#: All that may stand in a file.
SETTINGS = (*SWITCH_OPTIONS, *NODE_OPTIONS, JOIN)
_NAMES = {option.name.removeprefix("--"): option for option in SETTINGS}
_VARIABLES = {_variable(name) for name in _NAMES}
#: What Kubernetes sets for programs when a service is named appswitch.
_OF_KUBERNETES = re.compile(f"{VARIABLES}(SERVICE_HOST|(SERVICE_)?PORT(_.*)?)")
_DEFAULTS = {"range": DEFAULT_RANGE, "gossip-port": str(GOSSIP_PORT), "timings": LAN}
_DEFAULTS |= {"serf": OFF, "serf-port": str(SERF_PORT), "log-level": "info"}
_DEFAULT = "default"
_SYSTEM = "/etc/appswitch/appswitch.toml"
_SECRET = "(a secret)"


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
        return [name for name in self.found if _NAMES[name] in SWITCH_OPTIONS]

    def is_set(self, name: str) -> bool:
        return self.found[name].source != _DEFAULT

    def is_from_file(self, name: str) -> bool:
        return self.found[name].source == f"file {self.file}"

    def origin(self, name: str) -> str:
        """As in `membership.SavedOption`."""
        if self.is_from_file(name):
            return self.file
        return membership.ENVIRONMENT if self.found[name].place == _variable(name) else membership.FLAG

    def with_saved(self, name: str, words: Iterable[str]) -> Settings:
        """A copy with a value from the last start. Raises SwitchError if that is no longer valid."""
        place = f"the saved --{name} (`appswitch up --reset {name}` drops it)"
        try:
            setting = Setting(tuple(_read(name, word) for word in words), "saved", place)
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
        return None if found.source == _DEFAULT or not found.values else ",".join(found.values)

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
        )


#: A wrong value of these is a wrong command line (exit code 2), wherever it stands.
_MISUSED = {"range", "per-user", "workers", "socket-mode", "socket-group", "resolver"}


class Misused(UsageError, SwitchError):
    """A wrong value in the environment or the file."""


def collect(values: Values, environ: Mapping[str, str], uid: int) -> Settings:
    """Flags before the environment, before the file; each is checked. What is right but unwise is told.

    UsageError; SwitchError when the environment or the file is not right.
    """
    file = settings_file.read(*_path(values.one("--config"), environ, uid))
    for name in file.values:
        _check_name(file, name)
        if file.open and any(_meaning(name).secret(str(word)) for word in file.words(name, True)):
            warn(f"others can read {file.path}, which has a secret ({name}): `chmod 600 {file.path}`")
    found = {}
    for name in sorted(_NAMES):
        setting, words = _given(name, values, environ, file)
        try:
            texts = tuple(_read(name, word) for word in words)
        except ValueError as error:
            misused = UsageError if setting.place == f"--{name}" else Misused
            raise (misused if name in _MISUSED else SwitchError)(f"{setting.place}{error}") from None
        layers = {
            "flag": values.all(f"--{name}") or None,
            "env": environ.get(_variable(name)),
            "file": file.values.get(name),
        }
        digests = tuple(
            hashlib.sha256(ascii(one).encode()).hexdigest()[:16] for one in layers.items() if one[1] is not None
        )
        found[name] = setting._replace(values=texts or setting.values, layers=digests)
    return Settings(found, file.path)


def _given(name: str, values: Values, environ: Mapping[str, str], file: File) -> tuple[Setting, list[object]]:
    """The setting, without its values, and the words for these where it stands."""
    variable, many = _variable(name), _NAMES[name].many
    words: list[object]
    if words := [*values.all(f"--{name}")]:
        setting = Setting((), f"flag --{name}", f"--{name}")
    elif environ.get(variable, "").strip():
        setting, words = Setting((), f"environment {variable}", variable), [environ[variable]]
    elif variable not in environ and name in file.values:
        setting, words = Setting((), f"file {file.path}", f"{file.path}: {name}"), file.words(name, many)
    else:
        setting = Setting((_DEFAULTS[name],) if name in _DEFAULTS else (), _DEFAULT)
    return setting, [part for word in words for part in _parts(word)] if many else words


def _parts(word: object) -> list[object]:
    """Those of a list with commas."""
    return [part for part in word.split(",") if part.strip()] or [word] if isinstance(word, str) else [word]


def _meaning(name: str) -> Meaning:
    choices = _NAMES[name].choices
    return one_of(choices) if choices else MEANINGS[name]


def _read(name: str, word: object) -> str:
    """The word in its usual form; ValueError with what follows the setting's name in a sentence."""
    meaning = _meaning(name)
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


def _is_secret(name: str, setting: Setting) -> bool:
    return any(map(_meaning(name).secret, setting.values))


def _check_name(file: File, name: str) -> None:
    """SwitchError when there is no such setting."""
    if name in _NAMES:
        return
    if isinstance(file.values[name], dict):
        raise SwitchError(f"{file.path}: settings stand by themselves, not in a table: remove the line [{name}]")
    hint = "give it as --run-dir or $APPSWITCH_RUN_DIR" if name == "run-dir" else "see `appswitch config show`"
    raise SwitchError(f"{file.path}: there is no setting {name!r} for a file{suggestion(name, _NAMES)}: {hint}")


def mistyped(variables: Iterable[str]) -> list[str]:
    """A sentence for each variable of the environment that nothing reads."""
    known = _VARIABLES | OTHER_VARIABLES
    return [
        f"nothing reads the variable {name}{suggestion(name, known, VARIABLES)}: see `appswitch config --help`"
        for name in sorted(variables)
        if name not in known and not _OF_KUBERNETES.fullmatch(name)
    ]


def _path(option: str | None, environ: Mapping[str, str], uid: int) -> tuple[str, bool]:
    """The file, and whether it must be there."""
    if option == "":
        raise UsageError("--config needs the name of a file")
    chosen = option or environ.get("APPSWITCH_CONFIG")
    if chosen:
        return os.path.abspath(chosen), True
    if uid == 0:
        return _SYSTEM, False
    base = environ.get("XDG_CONFIG_HOME", "")
    if not os.path.isabs(base):
        base = os.path.join(environ.get("HOME", "/nonexistent"), ".config")
    return f"{base}/appswitch/appswitch.toml", False


# the command -----------------------------------------------------------------------------------------------


def main(values: Values) -> int:
    if values.words != ["show"]:
        raise UsageError("say what to do: appswitch config show")
    uid = os.geteuid()
    collected = collect(values, os.environ, uid)
    run_dir = client.home(values.one("--run-dir"), os.environ, uid)
    try:
        last = plan.last_membership(collected, membership.memory_path(run_dir, os.environ, uid))
    except SwitchError as error:
        warn(str(error))
    else:
        collected = saved_settings.merge(collected, last.options if last else {}).settings
    plan.check_here(collected)
    source = "flag --run-dir" if values.one("--run-dir") else "environment APPSWITCH_RUN_DIR"
    if not values.one("--run-dir") and not os.environ.get("APPSWITCH_RUN_DIR"):
        source = _DEFAULT
    settings = {
        name: setting._replace(values=(_SECRET,)) if _is_secret(name, setting) else setting
        for name, setting in collected.found.items()
    }
    settings = dict(sorted({**settings, "run-dir": Setting((str(run_dir),), source)}.items()))
    many = {name for name, option in _NAMES.items() if option.many}
    document = [
        {
            "name": name,
            "value": list(setting.values) if name in many else (setting.values[-1] if setting.values else None),
            "from": setting.source,
        }
        for name, setting in settings.items()
    ]
    rows = [(row["name"], row["value"], row["from"]) for row in document]
    return report(values, document, ("NAME", "VALUE", "FROM"), rows)


COMMAND = Command(
    "config",
    "show [OPTIONS]",
    "Each setting of `appswitch up`, its value, and where it comes from. Nothing is changed.",
    (CONFIG, *SETTINGS, OUTPUT, RUN_DIR),
    main,
    f"""
Flags come before the environment (APPSWITCH_NODE_INTERFACE and so on; lists with commas), that before the file,
that before the defaults. The file has the names of the flags, as in

    node-interface = "eth0"
    gossip-port = 7942
    share = ["db-*"]
    socket-mode = 0o660

and is the one named by --config or $APPSWITCH_CONFIG, else {_SYSTEM} for root and
$XDG_CONFIG_HOME/appswitch/appswitch.toml (~/.config/…) for others. A token or Serf's key in it is a secret: mode 0600.
What `up` would refuse is refused, with the place where it stands. FROM is `saved` for what a member of a cluster
restores from its last start: see `appswitch up --help`.

JSON: [{{name, value (a text, a list for what may be repeated, or null), from}}].""",
    words=True,
    mixed=True,
)
