"""The settings of the systemd system units that a process runs in, read from their files (systemd.unit(5)).

Unlike `systemctl show` or a query of the cgroup's BPF programs, this needs no process, no D-Bus and no privilege.
Transient units and `systemctl set-property` are stored in files, too.
"""

import os
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress

from appswitch.linux.process.procfs import read_text

#: The directories of unit files, in order of precedence.
_SEARCH_PATH = (
    "/etc/systemd/system.control",
    "/run/systemd/system.control",
    "/run/systemd/transient",
    "/run/systemd/generator.early",
    "/etc/systemd/system",
    "/etc/systemd/system.attached",
    "/run/systemd/system",
    "/run/systemd/system.attached",
    "/run/systemd/generator",
    "/usr/local/lib/systemd/system",
    "/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/run/systemd/generator.late",
)
_SECTIONS = ("[Service]", "[Slice]", "[Scope]")

Settings = dict[str, list[str]]
"""The values assigned to each key, in order."""


def of_process(pid: int) -> dict[str, Settings]:
    """Return the settings of a process's slices and unit by name, outermost first. It is empty without systemd."""
    if not (units := units_in(read_text(f"/proc/{pid}/cgroup"))):
        return {}
    search_path = [*os.environ.get("SYSTEMD_UNIT_PATH", "").split(":"), *_SEARCH_PATH]
    directories = list(filter(os.path.isdir, search_path))
    return {unit: parse(map(read_text, files_of(unit, directories))) for unit in ["-.slice", *units]}


def units_in(cgroups: str) -> list[str]:
    """Return the system units in the text of /proc/PID/cgroup. Groups below a service or scope belong to that unit."""
    path = next((line[4:] for line in cgroups.split("\n") if line.startswith("0::/")), "")
    units = []
    for name in path.split("/"):
        if name.endswith((".slice", ".service", ".scope")):
            units.append(name.removeprefix("_"))  # systemd escapes names such as cpu.service
        if not name.endswith(".slice"):
            break
    return units


def service_of(pid: int) -> str:
    """Return the innermost service of a process, or "". Raises OSError."""
    with open(f"/proc/{pid}/cgroup") as cgroups:
        return service_in(cgroups.read())


def service_in(cgroups: str) -> str:
    """Return the innermost service in the text of /proc/PID/cgroup, of either cgroup version, or ""."""
    services: list[str] = re.findall(r"^(?:0:|\d+:name=systemd):.*/([^/\n]+\.service)(?:/|$)", cgroups, re.MULTILINE)
    return services[0] if services else ""


def files_of(unit: str, directories: Sequence[str]) -> list[str]:
    """Return the paths of a unit's file and its drop-ins, in the order in which they apply."""
    stem, _, kind = unit.rpartition(".")
    prefix, instance, _ = stem.partition("@")
    names = [unit, f"{prefix}@.{kind}"] if instance else [unit]
    main = [path for name in names for directory in directories if os.path.exists(path := f"{directory}/{name}")]
    # Drop-ins also come from each prefix of the name (a-.service.d for a-b.service), and from the type (service.d).
    names += [f"{prefix[: index + 1]}.{kind}" for index in reversed(range(1, len(prefix))) if prefix[index] == "-"]
    folders = [f"{directory}/{name}.d" for group in (names, [kind]) for directory in directories for name in group]
    drop_ins: dict[str, str] = {}
    for folder in folders:
        with suppress(OSError):
            for name in os.listdir(folder):
                drop_ins.setdefault(name, f"{folder}/{name}")
    return main[:1] + [drop_ins[name] for name in sorted(drop_ins) if name.endswith(".conf")]


def parse(texts: Iterable[str]) -> Settings:
    """Merge a unit's files (systemd.syntax(7)). An empty assignment resets its key."""
    settings: Settings = {}
    for text in texts:
        lines = (line for line in map(str.strip, text.splitlines()) if not line.startswith(("#", ";")))
        section = ""
        for line in "\n".join(lines).replace("\\\n", " ").split("\n"):
            key, assigned, value = map(str.strip, line.partition("="))
            if line.startswith("["):
                section = line
            elif section in _SECTIONS and value:
                settings.setdefault(key, []).append(value)
            elif section in _SECTIONS and assigned:
                settings.pop(key, None)
    return settings
