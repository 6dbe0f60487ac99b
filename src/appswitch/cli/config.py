"""Settings of the switch, from flags, the environment, a file and defaults; `appswitch config show` tells which."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Mapping

from appswitch.cli.main import warn
from appswitch.cli.options import OUTPUT, RUN_DIR, Command, Option, UsageError, Values, suggestion
from appswitch.cli.output import report
from appswitch.cli.settings import file as settings_file
from appswitch.cli.settings import plan, saved
from appswitch.cli.settings.file import File
from appswitch.cli.settings.sources import BY_NAME, DEFAULT, Setting, Settings, meaning_of, read_value, variable_of
from appswitch.cli.settings.sources import SETTINGS as SETTINGS
from appswitch.cluster.serf import OFF
from appswitch.cluster.serf import PORT as SERF_PORT
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.model.gateway import CONNECTIONS
from appswitch.model.virtual_ip import DEFAULT_RANGE
from appswitch.switch import membership
from appswitch.switch.membership import GOSSIP_PORT, LAN

CONFIG = Option("--config", "FILE", "settings in TOML (default: see `appswitch config --help`)")
_DEFAULTS = {"range": DEFAULT_RANGE, "gossip-port": str(GOSSIP_PORT), "timings": LAN}
_DEFAULTS |= {"serf": OFF, "serf-port": str(SERF_PORT), "log-level": "info"}
_SYSTEM = "/etc/appswitch/appswitch.toml"
_SECRET = "(a secret)"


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
        if file.open and any(meaning_of(name).secret(str(word)) for word in file.words(name, True)):
            warn(f"others can read {file.path}, which has a secret ({name}): `chmod 600 {file.path}`")
    found = {}
    for name in sorted(BY_NAME):
        setting, words = _given(name, values, environ, file)
        try:
            texts = tuple(read_value(name, word) for word in words)
        except ValueError as error:
            misused = UsageError if setting.place == f"--{name}" else Misused
            raise (misused if name in _MISUSED else SwitchError)(f"{setting.place}{error}") from None
        layers = {
            "flag": values.all(f"--{name}") or None,
            "env": environ.get(variable_of(name)),
            "file": file.values.get(name),
        }
        digests = tuple(
            hashlib.sha256(ascii(one).encode()).hexdigest()[:16] for one in layers.items() if one[1] is not None
        )
        found[name] = setting._replace(values=texts or setting.values, layers=digests)
    return Settings(found, file.path)


def _given(name: str, values: Values, environ: Mapping[str, str], file: File) -> tuple[Setting, list[object]]:
    """The setting, without its values, and the words for these where it stands."""
    variable, many = variable_of(name), BY_NAME[name].many
    words: list[object]
    if words := [*values.all(f"--{name}")]:
        setting = Setting((), f"flag --{name}", f"--{name}")
    elif environ.get(variable, "").strip():
        setting, words = Setting((), f"environment {variable}", variable), [environ[variable]]
    elif variable not in environ and name in file.values:
        setting, words = Setting((), f"file {file.path}", f"{file.path}: {name}"), file.words(name, many)
    else:
        setting = Setting((_DEFAULTS[name],) if name in _DEFAULTS else (), DEFAULT)
    return setting, [part for word in words for part in _parts(word)] if many else words


def _parts(word: object) -> list[object]:
    """Those of a list with commas."""
    return [part for part in word.split(",") if part.strip()] or [word] if isinstance(word, str) else [word]


def secrets(settings: Settings) -> list[str]:
    """The values that other users must not see."""
    return [
        value for name, setting in settings.found.items() for value in setting.values if meaning_of(name).secret(value)
    ]


def _is_secret(name: str, setting: Setting) -> bool:
    return any(map(meaning_of(name).secret, setting.values))


def _check_name(file: File, name: str) -> None:
    """SwitchError when there is no such setting."""
    if name in BY_NAME:
        return
    if isinstance(file.values[name], dict):
        raise SwitchError(f"{file.path}: settings belong at the top level, not in a table: remove the line [{name}]")
    hint = "give it as --run-dir or $APPSWITCH_RUN_DIR" if name == "run-dir" else "see `appswitch config show`"
    raise SwitchError(f"{file.path}: unknown setting {name!r}{suggestion(name, BY_NAME)}: {hint}")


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
        raise UsageError("missing subcommand: appswitch config show")
    uid = os.geteuid()
    collected = collect(values, os.environ, uid)
    run_dir = client.home(values.one("--run-dir"), os.environ, uid)
    try:
        last = plan.last_membership(collected, membership.memory_path(run_dir, os.environ, uid))
    except SwitchError as error:
        warn(str(error))
    else:
        collected = saved.merge(collected, last.options if last else {}).settings
    plan.check_here(collected)
    source = "flag --run-dir" if values.one("--run-dir") else "environment APPSWITCH_RUN_DIR"
    if not values.one("--run-dir") and not os.environ.get("APPSWITCH_RUN_DIR"):
        source = DEFAULT
    settings = {
        name: setting._replace(values=(_SECRET,)) if _is_secret(name, setting) else setting
        for name, setting in collected.found.items()
    }
    settings = dict(sorted({**settings, "run-dir": Setting((str(run_dir),), source)}.items()))
    many = {name for name, option in BY_NAME.items() if option.many}
    document = [
        {
            "name": name,
            "value": list(setting.values) if name in many else (setting.values[-1] if setting.values else None),
            "from": setting.source,
        }
        for name, setting in settings.items()
    ]
    defaults = _implied_defaults(collected, run_dir, uid)  # in JSON they stay null, as released
    rows = [(row["name"], row["value"] or defaults.get(str(row["name"])), row["from"]) for row in document]
    return report(values, document, ("NAME", "VALUE", "FROM"), rows)


def _implied_defaults(collected: Settings, run_dir: RunDir, uid: int) -> dict[str, str]:
    """What the switch uses for settings that have no value."""
    unset = {name: Setting((), DEFAULT) for name in ("gateway-allow", "proxy-protocol")}
    planned = plan.switch(Settings(collected.found | unset), run_dir, uid)
    return {
        "egress": planned.egress,
        "egress-gateway": "false",
        "gateway-connections": str(CONNECTIONS),
        "per-user": str(planned.per_user),
        "socket-mode": f"{planned.socket_mode:04o}",
        "workers": str(planned.workers),
    }


COMMAND = Command(
    "config",
    "show [OPTIONS]",
    "Show each setting of `appswitch up`, its value and its source.",
    (CONFIG, *SETTINGS, OUTPUT, RUN_DIR),
    main,
    f"""
Flags override the environment (APPSWITCH_NODE_INTERFACE and so on, lists with commas), which overrides the file,
which overrides the defaults. The file uses the names of the flags:

    node-interface = "eth0"
    gossip-port = 7942
    share = ["db-*"]
    socket-mode = 0o660

The file is the one in --config or $APPSWITCH_CONFIG. The default is {_SYSTEM} for root, and
$XDG_CONFIG_HOME/appswitch/appswitch.toml (~/.config/…) for other users. Give it mode 0600 if it holds a token or
Serf's key.
A setting that `up` would reject is an error here too, with its location. FROM is `saved` for what a cluster member
restores from its last start: see `appswitch up --help`.

JSON: [{{name, value (a text, a list for what may be repeated, or null), from}}].""",
    words=True,
    mixed=True,
)
