"""Generates the systemd units of an application, for `appswitch app export systemd`. This module does no I/O.

Each unit runs `appswitch app exec`, which reads the file and waits for its part's dependencies on any host. Thus no
secret from .env is copied into a unit, and a missing host does not delay the boot. A *part* is one entry of app.toml.
"""

import json
import math
import re
import signal
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from appswitch.app.file.document import ONCE
from appswitch.app.parts.drains import DRAIN_TIME
from appswitch.app.plan import Part, Plan, needed

#: systemd also runs ExecStop= after the program has exited by itself, and then sets no MAINPID.
_STOP_IF_RUNNING = '[ -z "$MAINPID" ] || exec "$0" "$@" --pid "$MAINPID"'


class UnitSettings(NamedTuple):
    """Describes how the units are installed."""

    command: Sequence[str]  # runs appswitch
    switch: Sequence[str]  # the options that select the switch
    path: str  # the value of PATH
    is_system: bool  # they are system units, not a user's
    wants_switch: bool  # the switch has a unit, which they depend on
    user: str | None = None  # for system units only, as is `group`
    group: str | None = None
    env_files: Sequence[str] = ()  # the values of --env-file
    host_ports: str = ""  # the value of --host-ports


def exported_from(text: str, name: str) -> str | None:
    """Return the file that a unit was exported from, or None if the unit is not of the application `name`."""
    if text.startswith(_header(name)):
        with suppress(ValueError):
            return str(json.loads(text.removeprefix(_header(name)).partition("\n")[0]))
    return None


def _header(name: str) -> str:
    return f"# Written by `appswitch app export systemd` for {name}. Use a drop-in to change it.\n# File: "


def units(plan: Plan, keys: Sequence[str], settings: UnitSettings) -> dict[str, str]:
    """Return the text of the units for the parts in `keys`, by file name."""
    lines_by_unit: dict[str, list[str]] = {}
    wanted: list[str] = []
    for part in (plan.parts[key] for key in keys):
        template = "@" if part.instances > 1 else ""
        lines_by_unit[_unit_name(plan, part, template)] = _service_unit(plan, part, keys, settings)
        wanted += _instance_units(plan, part)
        if part.marker:
            lines_by_unit[_unit_name(plan, part, f".ready{template}")] = _marker_unit(plan, part, settings)
    lines_by_unit[f"{plan.name}.target"] = [
        "[Unit]",
        f"Description=Application {plan.name}",
        "DefaultDependencies=no",
        *(f"Wants={unit}" for unit in wanted),
        "",
        "[Install]",
        f"WantedBy={'multi-user' if settings.is_system else 'default'}.target",
    ]
    header = _header(plan.name) + json.dumps(plan.file)
    return {name: "\n".join([header, *lines, ""]) for name, lines in lines_by_unit.items()}


def _service_unit(plan: Plan, part: Part, keys: Sequence[str], settings: UnitSettings) -> list[str]:
    dependencies = needed(plan.graph, [part.key])
    after = [unit for key in keys if key in dependencies for unit in _instance_units(plan, plan.parts[key])]
    instance = " --instance %i" if part.instances > 1 else ""
    if part.kind == ONCE:
        kind = ["Type=oneshot", "RemainAfterExit=yes"]
    else:
        stop = _command_line(
            ["/bin/sh", "-c", _STOP_IF_RUNNING, *settings.command, *_stop_words(part), *settings.switch]
        )
        kind = ["Type=exec", f"ExecStop=-{stop}", f"SuccessExitStatus={128 + part.stop_signal}"]
    return [
        *_unit_section(plan, part.label, settings),
        *(f"{relation}={unit}" for unit in after for relation in ("Wants", "After")),
        *([f"Wants={_same_instance(plan, part, '.ready')}"] if part.marker else []),
        *_service_section(settings),
        f"ExecStart={_exec_command(plan, part, settings)}{instance}",
        *kind,
        f"KillSignal={signal.Signals(part.stop_signal).name}",
        *_stop_timeout_lines(part),
        "OOMPolicy=continue",  # as under `app up`, a part survives when the kernel kills one of its workers
        f"SyslogIdentifier={part.label}",
        f"Restart={part.restart}",
        "RestartSec=1",
    ]


def _stop_words(part: Part) -> list[str]:
    """Return the subcommand of ExecStop= with its options."""
    if part.stop_signal != signal.SIGTERM:  # `stop` would send SIGTERM
        return ["drain"]
    if part.stop_timeout is None:
        return ["stop"]
    # After half of its timeout, `stop` also signals the processes that the part's job has started.
    return ["stop", f"--timeout={math.ceil(2 * part.stop_timeout)}"]


def _stop_timeout_lines(part: Part) -> list[str]:
    """Return the lines with which systemd kills a part once its drain and its `stop-timeout` are over."""
    if part.stop_timeout is None:
        return []
    return [f"TimeoutStopSec={math.ceil(DRAIN_TIME + part.stop_timeout)}", "TimeoutStopFailureMode=kill"]


def _marker_unit(plan: Plan, part: Part, settings: UnitSettings) -> list[str]:
    """Return the lines of a unit that starts and stops with its part, and tells all hosts that the part is ready."""
    service = _same_instance(plan, part, "")
    return [
        *_unit_section(plan, f"Readiness of {part.label}", settings),
        f"BindsTo={service}",
        f"After={service}",
        *_service_section(settings),
        f"ExecStart={_exec_command(plan, part, settings)} --marker",
        "Type=exec",
    ]


def _unit_section(plan: Plan, description: str, settings: UnitSettings) -> list[str]:
    switch = ["Wants=appswitch.service", "After=appswitch.service"] if settings.wants_switch else []
    # After= makes `systemctl stop` of the target wait for its parts. Without a start limit, restarts never give up.
    target = [f"PartOf={plan.name}.target", f"After={plan.name}.target"]
    return ["[Unit]", f"Description={description}", "StartLimitIntervalSec=0", *target, *switch]


def _service_section(settings: UnitSettings) -> list[str]:
    user = [f"User={settings.user or 'root'}"] if settings.is_system else []  # without User=, there is no HOME
    group = [f"SupplementaryGroups={settings.group}"] if settings.group else []
    return ["", "[Service]", *user, *group, f"Environment={_quoted(f'PATH={settings.path}')}"]


def _exec_command(plan: Plan, part: Part, settings: UnitSettings) -> str:
    copy = ["--file", plan.file, "--as", plan.name, *(f"--env-file={name}" for name in settings.env_files)]
    copy += ["--host-ports", settings.host_ports] if settings.host_ports else []
    return _command_line([*settings.command, "app", "exec", part.key, *settings.switch, *copy])


def _instance_units(plan: Plan, part: Part) -> list[str]:
    numbers = [f"@{number}" for number in range(1, part.instances + 1)] if part.instances > 1 else [""]
    return [_unit_name(plan, part, number) for number in numbers]


def _same_instance(plan: Plan, part: Part, suffix: str) -> str:
    """Return a unit's name as another unit of the part refers to it: with the same instance number, if any."""
    return _unit_name(plan, part, f"{suffix}@%i" if part.instances > 1 else suffix)


def _unit_name(plan: Plan, part: Part, suffix: str) -> str:
    return f"{plan.name}-{part.key.replace('/', '.')}{suffix}.service"


def _command_line(argv: Sequence[str]) -> str:
    """Quote a command for systemd, which expands variables in the arguments but not in the program's path."""
    return " ".join([_quoted(argv[0]), *(_quoted(word.replace("$", "$$")) for word in argv[1:])])


def _quoted(word: str) -> str:
    """Quote a word as systemd.syntax(7) requires."""
    if re.fullmatch(r"[\w./:=+-]+", word, re.ASCII):
        return word
    if re.fullmatch(r"[ -&(-\[\]-~]+", word):  # printable, without ' and \
        return "'" + word.replace("%", "%%") + "'"
    data = word.replace("%", "%%").encode(errors="surrogateescape")
    escaped = "".join(chr(byte) if 32 <= byte < 127 and byte not in b'"\\' else f"\\x{byte:02x}" for byte in data)
    return f'"{escaped}"'
