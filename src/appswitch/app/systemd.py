"""systemd units for a plan. Pure.

Each unit runs `appswitch app exec`, which reads the file and waits for what its part needs, on whichever host. So no
secret from .env is copied into a unit, and a missing host does not hold up the boot.
"""

from __future__ import annotations

import json
import re
import signal
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from appswitch.app.file.document import ONCE
from appswitch.app.plan import Part, Plan, needed

#: systemd also runs ExecStop= after the program has exited by itself, and then sets no MAINPID.
_IF_RUNNING = '[ -z "$MAINPID" ] || exec "$0" "$@" --pid "$MAINPID"'


class Site(NamedTuple):
    """Where the units run. `switch`: the options that choose it. `user`, `group`: of system units."""

    command: Sequence[str]
    switch: Sequence[str]
    path: str
    is_system: bool
    wants_switch: bool
    user: str | None = None
    group: str | None = None


def exported_from(text: str, name: str) -> str | None:
    """The application file that a unit was exported from; None unless it is a unit of the copy `name`."""
    if text.startswith(_header(name)):
        with suppress(ValueError):
            return str(json.loads(text.removeprefix(_header(name)).partition("\n")[0]))
    return None


def _header(name: str) -> str:
    return f"# Written by `appswitch app export systemd` for {name}. Use a drop-in to change it.\n# File: "


def units(plan: Plan, keys: Sequence[str], site: Site) -> dict[str, str]:
    """By file name, for these parts."""
    found: dict[str, list[str]] = {}
    wanted: list[str] = []
    for part in (plan.parts[key] for key in keys):
        template = "@" if part.instances > 1 else ""
        found[_name(plan, part, template)] = _service(plan, part, keys, site)
        wanted += _instances(plan, part)
        if part.marker:
            found[_name(plan, part, f".ready{template}")] = _marker(plan, part, site)
    found[f"{plan.name}.target"] = [
        "[Unit]",
        f"Description=Application {plan.name}",
        "DefaultDependencies=no",
        *(f"Wants={unit}" for unit in wanted),
        "",
        "[Install]",
        f"WantedBy={'multi-user' if site.is_system else 'default'}.target",
    ]
    header = _header(plan.name) + json.dumps(plan.file)
    return {name: "\n".join([header, *lines, ""]) for name, lines in found.items()}


def _service(plan: Plan, part: Part, keys: Sequence[str], site: Site) -> list[str]:
    earlier = needed(plan.graph, [part.key])
    after = [unit for key in keys if key in earlier for unit in _instances(plan, plan.parts[key])]
    instance = " --instance %i" if part.instances > 1 else ""
    if part.kind == ONCE:
        kind = ["Type=oneshot", "RemainAfterExit=yes"]
    else:
        action = "stop" if part.stop_signal == signal.SIGTERM else "drain"  # `stop` would send SIGTERM
        stop = _command_line(["/bin/sh", "-c", _IF_RUNNING, *site.command, action, *site.switch])
        kind = ["Type=exec", f"ExecStop=-{stop}", f"SuccessExitStatus={128 + part.stop_signal}"]
    return [
        *_head(plan, part.label, site),
        *(f"{relation}={unit}" for unit in after for relation in ("Wants", "After")),
        *([f"Wants={_same_instance(plan, part, '.ready')}"] if part.marker else []),
        *_environment(site),
        f"ExecStart={_exec(plan, part, site)}{instance}",
        *kind,
        f"KillSignal={signal.Signals(part.stop_signal).name}",
        f"SyslogIdentifier={part.label}",
        f"Restart={part.restart}",
        "RestartSec=1",
    ]


def _marker(plan: Plan, part: Part, site: Site) -> list[str]:
    """It starts and stops with its part, and shows all hosts that the part is ready."""
    service = _same_instance(plan, part, "")
    return [
        *_head(plan, f"Readiness of {part.label}", site),
        f"BindsTo={service}",
        f"After={service}",
        *_environment(site),
        f"ExecStart={_exec(plan, part, site)} --marker",
        "Type=exec",
    ]


def _head(plan: Plan, description: str, site: Site) -> list[str]:
    switch = ["Wants=appswitch.service", "After=appswitch.service"] if site.wants_switch else []
    # After= makes `systemctl stop` of the target wait for its parts. Without the limit, restarts never give up.
    target = [f"PartOf={plan.name}.target", f"After={plan.name}.target"]
    return ["[Unit]", f"Description={description}", "StartLimitIntervalSec=0", *target, *switch]


def _environment(site: Site) -> list[str]:
    user = [f"User={site.user or 'root'}"] if site.is_system else []  # without User=, there is no HOME
    group = [f"SupplementaryGroups={site.group}"] if site.group else []
    return ["", "[Service]", *user, *group, f"Environment={_quoted(f'PATH={site.path}')}"]


def _exec(plan: Plan, part: Part, site: Site) -> str:
    return _command_line([*site.command, "app", "exec", part.key, *site.switch, "--file", plan.file, "--as", plan.name])


def _instances(plan: Plan, part: Part) -> list[str]:
    numbers = [f"@{number}" for number in range(1, part.instances + 1)] if part.instances > 1 else [""]
    return [_name(plan, part, number) for number in numbers]


def _same_instance(plan: Plan, part: Part, suffix: str) -> str:
    return _name(plan, part, f"{suffix}@%i" if part.instances > 1 else suffix)


def _name(plan: Plan, part: Part, suffix: str) -> str:
    return f"{plan.name}-{part.key.replace('/', '.')}{suffix}.service"


def _command_line(words: Sequence[str]) -> str:
    """Variables are expanded in the arguments only."""
    return " ".join([_quoted(words[0]), *(_quoted(word.replace("$", "$$")) for word in words[1:])])


def _quoted(word: str) -> str:
    """As in systemd.syntax(7)."""
    if re.fullmatch(r"[\w./:=+-]+", word, re.ASCII):
        return word
    if re.fullmatch(r"[ -&(-\[\]-~]+", word):  # printable, without ' and \
        return "'" + word.replace("%", "%%") + "'"
    data = word.replace("%", "%%").encode(errors="surrogateescape")
    return (
        '"' + "".join(chr(byte) if 32 <= byte < 127 and byte not in b'"\\' else f"\\x{byte:02x}" for byte in data) + '"'
    )
