"""Finds what to warn of: changed variables, doubtful readiness, shared ports and hostnames, and unusable URLs."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence

from appswitch.app import hostnames
from appswitch.app.file.document import RUN, START, format_names
from appswitch.app.parts.readiness import Observation, ObservedListener
from appswitch.app.plan import Part
from appswitch.linux.sockets.sockopt import FIRST_EPHEMERAL_PORT
from appswitch.model.apps.url_names import url_host, url_hosts_in
from appswitch.model.options.program_spec import ProgramSpec

#: Matches the variables that differ between the terminals and commands of one user.
_SESSION_VARIABLE = re.compile(
    r"_.*|(OLD)?PWD|SHLVL|LINES|COLUMNS|STY|GPG_TTY|.*SESSION_(ID|KEY)|INVOCATION_ID|JOURNAL_STREAM|SYSTEMD_EXEC_PID"
    r"|(TERM|COLORTERM|WINDOW|TMUX|ZELLIJ).*"
    r"|(SSH|SUDO|XDG|VSCODE|GNOME|KONSOLE|KITTY|WEZTERM|ALACRITTY|DIRENV|ATUIN)_.*"
)


def changed_variables(old: Mapping[str, str], new: Mapping[str, str]) -> list[str]:
    """Return the names of the variables that differ, except those that only describe a terminal."""
    changed = (name for name in old.keys() | new.keys() if old.get(name) != new.get(name))
    return sorted(name for name in changed if not _SESSION_VARIABLE.fullmatch(name))


def comparable_shell(part: Part, first: Mapping[str, str], shell: Mapping[str, str]) -> Mapping[str, str]:
    """Return the variables of `shell` that are to be compared with `first`, those of the command that started a part.

    A systemd service has other variables than any login shell, starting with PATH, and has them again at each boot. So
    against a service's, only the variables count that the shell adds and the part's command refers to. A terminal
    inherits INVOCATION_ID from its own unit, but has TERM, which a service lacks.
    """
    invocation = first.get("INVOCATION_ID")
    if not invocation or "TERM" in first or invocation == shell.get("INVOCATION_ID"):
        return shell
    used = set(re.findall(r"\$\{?(\w+)", " ".join(part.command)))
    return {**{name: value for name, value in shell.items() if name in used}, **first}


def unusable_url(part: Part) -> str | None:
    """Return a warning if a part is given another's URL, although the worker does not see its connects."""
    if part.options.value(ProgramSpec.generator) != "kernel":
        return None
    hosts = (host for host in url_hosts_in([*part.command, *part.env.values()]) if host != url_host(part.host))
    if (host := next(hosts, None)) is None:
        return None
    return f"with the kernel generator, {host} is its own localhost: use the application's name, or another generator"


def early_readiness(part: Part, listeners: Iterable[ObservedListener]) -> str | None:
    """Return a warning if a needed part is ready only by loopback ports that the kernel chose, as for a build daemon.

    Those are taken to be the ephemeral ports that neither its command nor its variables name. A Procfile has no remedy.
    """
    if not part.is_needed or part.ports or part.health or part.ready == START or part.is_from_procfile:
        return None
    named = re.findall(r"\d+", " ".join([*part.command, *part.env.values()]))
    serving = [listener for listener in listeners if listener.is_server]
    if not serving or any(
        not each.loopback or each.port < FIRST_EPHEMERAL_PORT or str(each.port) in named for each in serving
    ):
        return None
    return (
        f"it counts as ready only because of localhost:{serving[0].port}, which may be a build tool's port, so the "
        f"parts that need it may start too early: add `ready = PORT` to [{part.key.rpartition('/')[2]}], with its "
        "server's port"
    )


def shared_hostnames(parts: Iterable[Part], other_hosts: Mapping[str, Sequence[str]]) -> Iterator[str]:
    """Yield a warning for each way in which instances share a hostname. `other_hosts` also run the parts, by key."""
    effect = "so a connection to it may reach any of them"
    first_keys: dict[str, str] = {}
    for part in (each for each in parts if each.kind == RUN and each.hostname):
        name = part.hostname
        if part.instances > 1 and hostnames.INSTANCE not in name:
            yield f"the instances of {part.key} share the hostname {name}, {effect}: add {hostnames.INSTANCE} to it"
        if (hosts := other_hosts.get(part.key)) and hostnames.HOST not in name:
            sharing = f"the instances of {part.key} here and on {format_names(hosts)}"
            yield f"{sharing} share the hostname {name}, {effect}: add {hostnames.HOST} to it"
        if (first := first_keys.setdefault(name.lower(), part.key)) != part.key:
            yield f"{first} and {part.key} share the hostname {name}, {effect}: change one"


def shared_ports(observation: Observation) -> set[tuple[int, tuple[str, ...]]]:
    """Return the ports on which several parts of one virtual host serve, each with those parts' labels."""
    labels: dict[tuple[str | None, str, int], set[str]] = {}
    for listener in observation.listeners:
        if listener.is_server and listener.label and listener.label != listener.name:
            labels.setdefault((listener.name, listener.protocol, listener.port), set()).add(listener.label)
    return {(port, tuple(sorted(sharing))) for (*_, port), sharing in labels.items() if len(sharing) > 1}
