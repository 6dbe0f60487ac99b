"""The plan of an application: all its parts, with includes flattened. `file.planner` builds it for the runner process.

A plan describes one *copy*, which is an application file run under one name, such as that of a git worktree.
"""

import hashlib
import os
import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from appswitch.app import docker_programs, hostnames
from appswitch.app.file.document import EXTERNAL, LISTEN, ONCE
from appswitch.app.hostnames import HOST_VARIABLE, INSTANCE_VARIABLE
from appswitch.app.options import ON, PartOptions, of_links
from appswitch.app.sandbox.settings import SandboxSettings, prefixed
from appswitch.control.errors import SwitchError
from appswitch.features.docker.settings import DockerSettings
from appswitch.model.apps import app_tags
from appswitch.model.options.program_spec import ProgramSpec
from appswitch.model.serving import placement
from appswitch.util.text.similar import similar_names

#: Parts use no Unix pairs even under `up --transport unix`, so that they behave on one host as they do across hosts.
TRANSPORT = "no-unix"
#: The environment variables that every part gets.
APP_VARIABLE, PART_VARIABLE = "APPSWITCH_APP", "APPSWITCH_PART"
URL_VARIABLE = "APPSWITCH_URL"
#: Names the parts that a part needs, so that it gets another worker than theirs (`launch.peer_names`).
NEEDS_VARIABLE = "APPSWITCH_NEEDS"
#: The pytest plugin sets this for `appswitch app`, which then tags all parts with `app_tags.OPTIONAL_PORTS`.
OPTIONAL_PORTS_VARIABLE = "PYTEST_APPSWITCH_OPTIONAL_PORTS"
#: foreman's variable for a process's name and number, such as `web.1`.
PROCESS_VARIABLE = "PS"


class Part(NamedTuple):
    """One entry of an application file, ready to start. It is sent to the runner as a JSON list of its fields."""

    key: str  # its name in commands, such as `api` or `pay/api`
    kind: str  # RUN, ONCE (a step that ends) or EXTERNAL (an application that runs already)
    host: str  # the name of its virtual host
    command: list[str]
    folder: str
    env: dict[str, str]
    options: PartOptions  # for `appswitch run`, as are `links`
    links: dict[str, str]  # aliases, and the names that they stand for
    needs: list[str]  # the keys of its dependencies
    instances: int
    restart: str
    stop_signal: int
    ready: str  # when it counts as ready: LISTEN, START or AUTO
    ports: list[int]  # listening on one of these makes it ready; if there are none, any port does
    health: str  # the kind of its health check, such as "cmd", or ""
    opens: list[int]  # the host's ports that are opened for it
    opens_any: bool  # every port that it listens on is opened too
    is_needed: bool  # another part depends on it
    # The following fields are sent by name, so that the previous release's runner can ignore a new one.
    stop_timeout: float | None = None  # seconds from its stop signal to SIGKILL, if the file sets them
    is_scalable: bool = False  # its file has `instances` or a formation, so it may run on several hosts
    is_per_host: bool = False  # it is a step that counts as finished only on the host where it has run
    dir: str = ""  # the value of its key `dir`, if it has that
    usual_ports: Sequence[Sequence[int]] = ()  # for a start command, the fields of its `UsualPorts`

    @property
    def hostname(self) -> str:
        """Its own hostname before the variables are expanded, or ""."""
        return self.options.value(ProgramSpec.hostname)

    @property
    def has_exclusive_ports(self) -> bool:
        return not self.options.has_tag(app_tags.SHARES_PORTS)

    @property
    def is_singleton(self) -> bool:
        return self.options.has_tag(app_tags.SINGLETON)

    @property
    def is_from_procfile(self) -> bool:
        return self.env.get(PROCESS_VARIABLE) == f"{self.key.rpartition('/')[2]}.1"

    @property
    def label(self) -> str:
        """The part's name in the switch's listings."""
        return self.host if self.kind == EXTERNAL else f"{self.host}/{self.key.rpartition('/')[2]}"

    @property
    def instance_names(self) -> list[str]:
        return [self.key] if self.instances == 1 else [f"{self.key}.{n}" for n in range(1, self.instances + 1)]

    @property
    def marker(self) -> str | None:
        """The name that is registered to tell other hosts that the part is ready, or None if its listener does that."""
        listener_shows_readiness = self.kind != ONCE and (self.ready == LISTEN or self.health) and self.health != "cmd"
        if not self.is_needed or self.kind == EXTERNAL or listener_shows_readiness:
            return None
        return f"{self.key.rpartition('/')[2]}.ready.{self.host}"

    def runs_like(self, other: Part) -> bool:
        """Return whether a process that was started for this part can also serve as `other`.

        Added links are ignored: a new part gives all others a new link, which alone must not restart them. Nor must
        another part's `open`, which changes APPSWITCH_URL.
        """
        fields = ("kind", "command", "folder", "options", "needs")
        same_links = all(other.links.get(alias, name) == name for alias, name in self.links.items())
        same_env = self.env | {URL_VARIABLE: ""} == other.env | {URL_VARIABLE: ""}
        return same_links and same_env and all(getattr(self, field) == getattr(other, field) for field in fields)

    def to_json(self) -> Sequence[object]:
        """Return the fields that a runner takes by position."""
        fields = self._asdict() | {"options": self.options.arguments()}
        return [value for name, value in fields.items() if name not in self._field_defaults]

    def all_options(self) -> PartOptions:
        """Return its options with the links and the defaults. Those are not in `options`, so they restart no part."""
        options = self.options + of_links(self.links)
        if self.has_exclusive_ports:
            options = options.with_default(ProgramSpec.exclusive_ports, ON)
        return options.with_default(ProgramSpec.transport, TRANSPORT)

    def instance_options(self, instance: int, host: str) -> PartOptions:
        """Return `all_options` with the hostname of one instance on the host of that name."""
        if not self.hostname:
            return self.all_options()
        return self.all_options().replacing(ProgramSpec.hostname, hostnames.expand(self.hostname, instance, host))

    def variables(self, instance: int) -> dict[str, str]:
        """Return the variables that an instance gets in addition to the shell's."""
        variables = {APP_VARIABLE: self.host, PART_VARIABLE: self.key, INSTANCE_VARIABLE: str(instance)}
        if self.is_from_procfile:
            variables[PROCESS_VARIABLE] = f"{self.key.rpartition('/')[2]}.{instance}"
        return {"PWD": self.folder, **self.env, **variables}


class Invocation(NamedTuple):
    """The options, the current folder and the environment with which to start `appswitch run`."""

    options: list[str]
    folder: str
    env: dict[str, str]


class Plan(NamedTuple):
    """All parts of one copy. `parts` maps keys to parts in dependency order. `env` and `options` are for `app run`."""

    name: str
    file: str
    parts: dict[str, Part]
    env: dict[str, str]
    options: PartOptions
    sandbox: SandboxSettings | None = None
    application: str = ""  # the name that all its copies share, such as `shop`; the runner does not get it
    command: Sequence[str] = ()  # the words of `app up -- CMD`, if the copy has no file; the runner does not get them
    asks_for_docker: bool = False  # its file has `docker = true`; the runner does not get that either
    docker: DockerSettings | None = None  # is sent apart from the other fields
    setup: str = ""  # its file's line for a new worktree; the runner does not get it

    @classmethod
    def from_json(cls, fields: Sequence[Any], named: Mapping[str, Mapping[str, Any]] | None = None) -> Plan:
        """Build a plan from the results of `to_json` and `named_fields`. Fields of later versions are ignored.

        Raises SwitchError for an option of a later version.
        """
        name, file, rows, env, options, *rest = fields
        sandbox = SandboxSettings(*rest[0]) if rest else None
        parts = {key: Part(*row) for key, row in rows.items()}
        for key, row in rows.items():
            parts[key] = parts[key]._replace(options=PartOptions.from_arguments(row[Part._fields.index("options")]))
        for key, values in (named or {}).items():
            parts[key] = parts[key]._replace(**{field: values[field] for field in values if field in Part._fields})
        return cls(name, file, parts, env, PartOptions.from_arguments(options), sandbox)

    def to_json(self) -> Sequence[object]:
        """Return the fields that a runner takes by position."""
        parts = {key: part.to_json() for key, part in self.parts.items()}
        sandbox = [self.sandbox] if self.sandbox else []
        return [self.name, self.file, parts, self.env, self.options.arguments(), *sandbox]

    def named_fields(self) -> dict[str, dict[str, object]]:
        """Return the fields of each part that `to_json` leaves out."""
        return {key: {name: getattr(part, name) for name in Part._field_defaults} for key, part in self.parts.items()}

    def with_optional_ports(self) -> Plan:
        """Return the plan in which parts start even if their ports of the host are in use outside the switch."""
        return self.with_part_options(lambda options: options.with_tag(app_tags.OPTIONAL_PORTS))

    def with_part_options(self, change: Callable[[PartOptions], PartOptions]) -> Plan:
        """Return the plan with a change of the options of each part that it starts."""
        own = {key: part for key, part in self.parts.items() if part.kind != EXTERNAL}
        changed = {key: part._replace(options=change(part.options)) for key, part in own.items()}
        return self._replace(parts=self.parts | changed)

    def with_all_options(self, change: Callable[[PartOptions], PartOptions]) -> Plan:
        """Like `with_part_options`, but for the commands of `app run` too."""
        return self.with_part_options(change)._replace(options=change(self.options))

    def launch(
        self, options: PartOptions, folder: str, shell: Mapping[str, str], variables: Mapping[str, str]
    ) -> Invocation:
        """Return how to start a program of this copy, which runs in `folder` and adds `variables` to the shell's.

        The folder and the variables may come from files that a sandbox can write, so they apply only inside it.
        """
        if self.docker and self.sandbox is None:
            if ports := docker_programs.other_ports(self.docker):
                options = options.with_tag(app_tags.OTHERS_PORTS, ports)
            return Invocation(options.arguments(), folder, docker_programs.environment(self.docker, shell, variables))
        if self.sandbox is None:
            return Invocation(options.arguments(), folder, {**shell, **variables})
        env = {**shell, **prefixed(variables)}
        return Invocation([*options.arguments(), "--sandbox", *self.sandbox.options(folder)], self.sandbox.folder, env)

    @property
    def sandbox_digest(self) -> str:
        """A text that differs between sandboxes, but not between the releases behind a `current` link."""
        return self.sandbox.at(os.path.dirname(self.file)).digest if self.sandbox else ""

    @property
    def docker_digest(self) -> str:
        return self.docker.digest if self.docker else ""

    @property
    def digest(self) -> str:
        return digest(self.file, self.name)

    @property
    def hosts(self) -> list[str]:
        """The names of the copy's own virtual hosts."""
        return list(dict.fromkeys([self.name, *(part.host for part in self.parts.values() if part.kind != EXTERNAL)]))

    @property
    def graph(self) -> dict[str, list[str]]:
        """The keys that each part depends on, by key."""
        return {key: part.needs for key, part in self.parts.items()}

    def variables(self, part: Part, instance: int, host: str) -> dict[str, str]:
        """Return `Part.variables`, the name of its host, and the names of the parts that it needs, if any."""
        needs = [placement.part_name(self.parts[key].label) for key in part.needs if key in self.parts]
        variables = part.variables(instance) | {HOST_VARIABLE: hostnames.host_label(host)}
        return variables | ({NEEDS_VARIABLE: " ".join(needs)} if needs else {})

    def select(self, selectors: Sequence[str], *, with_needs: bool = False) -> list[str]:
        """Return the keys of the parts to start, or all without `selectors`. Raises SwitchError for an unknown one."""
        keys = select({key: part.label for key, part in self.parts.items()}, selectors)
        chosen = {*keys, *(needed(self.graph, keys) if with_needs else ())}
        return [key for key, part in self.parts.items() if key in chosen and part.kind != EXTERNAL]

    def host_steps(self, keys: Iterable[str]) -> set[str]:
        """Return the `per-host` steps that a host must run with these parts: those they need, and those none needs."""
        steps = {key for key, part in self.parts.items() if part.is_per_host}
        own = self.parts.keys() & keys
        unneeded = {key for key in steps if not self.parts[key].is_needed} if own - steps else set()
        graph = {key: [need for need in needs if need in steps] for key, needs in self.graph.items()}
        return unneeded | needed(graph, own | unneeded)

    def with_host_steps(self, keys: Collection[str]) -> list[str]:
        """Return these keys and their `host_steps`, in dependency order."""
        chosen = {*keys, *self.host_steps(keys)}
        return [key for key in self.parts if key in chosen]


def digest(file: str, name: str) -> str:
    """Return the digest that identifies a copy on its host. It is the value of the tag `app.file`."""
    return hashlib.sha256(f"{file}\0{name}".encode(errors="backslashreplace")).hexdigest()[:12]


def needed(graph: Mapping[str, Sequence[str]], keys: Iterable[str]) -> set[str]:
    """Return the keys of all direct and indirect dependencies of these parts."""
    dependencies: set[str] = set()
    pending = list(keys)
    while pending:
        new = set(graph.get(pending.pop(), ())) - dependencies
        dependencies |= new
        pending += new
    return dependencies


def select(labels: Mapping[str, str], selectors: Sequence[str]) -> list[str]:
    """Return the keys that `selectors` name, each by key, label or included application. `labels` maps keys to labels.

    A selector may be a list with commas, which no name contains. Raises SwitchError if a name matches nothing.
    """
    selected = set() if selectors else set(labels)
    for given in (name for text in selectors for name in text.strip(",").split(",")):
        selector = given.strip().lower().rstrip("/")
        keys = [key for key, label in labels.items() if selector in (key, label) or key.startswith(f"{selector}/")]
        if not keys:
            similar = similar_names(selector[:80], labels)
            hint = f"did you mean {similar[0]}?" if similar else f"the parts are {', '.join(list(labels)[:30])}"
            raise SwitchError(f"the application has no part {given[:80]!r}: {hint}")
        selected.update(keys)
    return [key for key in labels if key in selected]


def select_instances(
    labels: Mapping[str, str], counts: Mapping[str, int], selectors: Sequence[str]
) -> tuple[list[str], dict[str, list[int]]]:
    """Like `select`, but also take instances, such as `api.1`. `counts` has the number of each part's instances.

    Return the keys, and the instances' numbers for each part that is not selected as a whole.
    """
    whole = set() if selectors else set(labels)
    numbers: dict[str, list[int]] = {}
    for given in (name for text in selectors for name in text.strip(",").split(",")):
        match = re.fullmatch(r"(.+)\.([0-9]{1,9})", given.strip())
        if match is None or given in labels.values():
            whole.update(select(labels, [given]))
            continue
        for key in select(labels, [match[1]]):
            if not 1 <= int(match[2]) <= counts[key]:
                raise SwitchError(f"{key} has no instance {match[2]}: `appswitch app ps` lists its instances")
            numbers.setdefault(key, []).append(int(match[2]))
    keys = [key for key in labels if key in whole or key in numbers]
    return keys, {key: chosen for key, chosen in numbers.items() if key not in whole}
