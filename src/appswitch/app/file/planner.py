"""Turns a tree of application files into a plan. This module does no I/O.

It gives each part (an entry of a file) a virtual host (a name with its own IP), links (aliases for the other parts'
hosts), a position in the start order and, under `strict`, the tags that limit what it may connect to. It checks each
part's options as the switch will, so that a mistake is reported with its line before anything starts.

A name can have 128 characters. A part can have 256 host ports and 64 tags. With `strict`, each of its `needs` and
`calls` counts as a tag.
"""

import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from graphlib import CycleError, TopologicalSorter
from typing import NamedTuple

from appswitch.app import hostnames
from appswitch.app.file import outside_parts
from appswitch.app.file.allow_lists import AUDIT, Outbound
from appswitch.app.file.document import (
    AUTO,
    EXTERNAL,
    IN_CLUSTER,
    INCLUDE,
    LISTEN,
    ONCE,
    RUN,
    AppEntry,
    AppFile,
    FileError,
    format_value,
)
from appswitch.app.options import BY_NAME, ON, PartOptions, of_identity, of_links
from appswitch.app.plan import APP_VARIABLE, TRANSPORT, Part, Plan, digest
from appswitch.model.address import pack
from appswitch.model.apps import app_tags, opening
from appswitch.model.identity import Refusal, check_name
from appswitch.model.options import exposure, host_ports
from appswitch.model.options.fields import Repeated
from appswitch.model.options.links import for_part
from appswitch.model.options.program_spec import ProgramSpec
from appswitch.switch.program_request import check_request
from appswitch.util.text.similar import similar_names

#: The maximum length of a host name. It leaves space for a part's name in a tag, and in `Part.marker`.
MAX_NAME_LENGTH = 128
#: The values of options of `appswitch run`, by name without `--`.
Options = dict[str, list[str]]
_EXCLUSIVE = ProgramSpec.exclusive_ports.option


class Source(NamedTuple):
    """A loaded file. `name` is its declared or default name. The fields after `dotenv` are keyed by entry name."""

    document: AppFile
    name: str
    folder: str
    dotenv: dict[str, str]
    folders: dict[str, str]
    included: dict[str, Source]
    part_dotenv: dict[str, dict[str, str]] = {}  # replaces `dotenv` for a part with its own `env-file`
    shell: Mapping[str, str] = {}  # those of the shell's variables that the file may use


class _Scope(NamedTuple):
    """A file in the include tree, with what it inherits from the entries that include it."""

    source: Source
    host: str
    prefix: str  # prepended to its parts' keys
    needs: list[str]
    env: dict[str, str]
    links: dict[str, str]
    outside_targets: list[str] | None  # what it may connect to outside itself; None unless an including file is strict
    outer_host_ports: tuple[int, ...] = ()
    outer_outbound: Outbound = Outbound()

    @property
    def entries(self) -> dict[str, AppEntry]:
        return self.source.document.entries

    @property
    def host_ports(self) -> list[str]:
        """The values of `--host-port` for all its parts."""
        ports = host_ports.union(self.outer_host_ports, self.source.document.host_ports)
        return [host_ports.show(ports)] if ports else []

    def outbound(self, entry: AppEntry | None = None) -> Outbound:
        """Return the allow list of all its parts, or of one. Raises FileError if an including file forbids it."""
        result, document = self.outer_outbound, self.source.document
        for table in (document, entry) if entry else (document,):
            try:
                result = result.extended(table.options)
            except ValueError as error:
                raise FileError(document.path, table.lines[AUDIT], str(error)) from None
        return result

    def host_of(self, entry: AppEntry) -> str:
        return entry.host_below(self.host)

    def target(self, entry: AppEntry) -> str:
        """Return the value of the tag `app.needs` that allows connections to `entry`."""
        return f"{self.host_of(entry)}/{entry.name if entry.kind in (RUN, ONCE) else '*'}"


class Planner:
    """Collects the parts of a file and of its includes, for running `source` under `name`."""

    def __init__(self, source: Source, file: str, name: str) -> None:
        self._root = _Scope(source, name, prefix="", needs=[], env={}, links={}, outside_targets=None)
        self._file, self._digest = file, digest(file, name)
        self._parts: dict[str, Part] = {}
        self._addresses: dict[bytes, str] = {}
        #: Maps the host names of the main checkout to those under `name`, so that they also work in a git worktree.
        self._copy_hosts = {host.removesuffix(name) + source.name: host for host in _hosts(self._root)}

    def plan(self) -> Plan:
        """Return the plan. Raises FileError if the files are inconsistent."""
        root, source = self._root, self._root.source
        self._add_file(root)
        needed = {key for part in self._parts.values() for key in part.needs}
        parts = {key: part._replace(is_needed=key in needed) for key, part in self._parts.items()}
        options = (
            of_identity(root.host, self._digest)
            .with_tag(app_tags.PART, f"{root.host}/{app_tags.COMMAND_PART}")
            .adding(ProgramSpec.ip, *filter(None, [source.document.ip]))
        )
        options += of_links(self._links(root)).adding(ProgramSpec.host_port, *root.host_ports)
        options += PartOptions.of_table(root.outbound().options() | {"tag": _shared_groups(source.document)})
        if source.document.options.get(_EXCLUSIVE) == ["false"]:
            options = options.with_tag(app_tags.SHARES_PORTS)
        else:
            options = options.adding(ProgramSpec.exclusive_ports, ON)
        options = options.adding(ProgramSpec.transport, TRANSPORT)
        env = source.dotenv | source.document.env
        plan = Plan(root.host, self._file, parts, env, options, application=source.name)
        return plan._replace(asks_for_docker=_asks_for_docker(source), setup=source.document.setup)

    def _add_file(self, scope: _Scope) -> list[str]:
        """Add the parts of a file and of its includes, and return their keys."""
        document, links = scope.source.document, self._links(scope)
        name_line, ip_line = document.lines.get("name", 1), document.lines.get("ip")
        self._check_host(scope.host, document.ip, document.path, name_line, ip_line)
        keys: dict[str, list[str]] = {}
        for entry in _dependency_order(document):
            needs = list(dict.fromkeys([*scope.needs, *(key for name in entry.needs for key in keys[name])]))
            if entry.kind == INCLUDE:
                keys[entry.name] = self._add_file(_included_scope(scope, entry, needs))
            else:
                part = self._build_part(scope, entry, needs, links)
                self._parts[part.key], keys[entry.name] = part, [part.key]
        return [key for entry_keys in keys.values() for key in entry_keys]

    def _check_host(self, host: str, ip: str | None, path: str, line: int, ip_line: int | None) -> None:
        try:
            length = len(check_name(host))
        except Refusal as refusal:
            raise FileError(path, line, str(refusal)) from None
        if length > MAX_NAME_LENGTH:
            reason = f"the name {host} is longer than {MAX_NAME_LENGTH} characters: shorten it, or nest less deeply"
            raise FileError(path, line, reason)
        with suppress(ValueError):  # `_checked` reports an invalid address
            if ip and (other := self._addresses.setdefault(pack(ip), host)) != host:
                raise FileError(path, ip_line or line, f"{other} already has the address {ip}: choose another")

    def _links(self, scope: _Scope) -> dict[str, str]:
        """Return the aliases that a file's parts can use, each mapped to its virtual host."""
        links = self._copy_hosts | scope.links | {scope.source.name: scope.host}
        links |= {host.removesuffix(f".{scope.host}"): host for host in _hosts(scope)}
        for entry in scope.entries.values():
            if entry.kind != ONCE:
                links[entry.name] = scope.host_of(entry)
                for hostname in entry.options.get("hostname", ()):
                    links |= dict.fromkeys(hostnames.known_everywhere(hostname, entry.instances), scope.host_of(entry))
        return _valid_links(links)

    def _build_part(self, scope: _Scope, entry: AppEntry, needs: list[str], links: dict[str, str]) -> Part:
        source, document, host = scope.source, scope.source.document, scope.host_of(entry)
        if entry.kind == EXTERNAL and host in self._copy_hosts.values():
            raise FileError(document.path, entry.line_of(INCLUDE), f"{host} belongs to this application: use needs")
        env = source.part_dotenv.get(entry.name, source.dotenv) | document.env | entry.env | scope.env
        if entry.outside:
            own_names = [host, *(alias for alias, name in links.items() if name == host)]
            entry = outside_parts.as_program(
                document.path, entry, {**source.shell, APP_VARIABLE: scope.host, **env}, own_names
            )
        options = {key: list(values) for key, values in entry.options.items()} | {"name": [host]}
        options.pop(AUDIT, None)
        exclusive = options.pop(_EXCLUSIVE, document.options.get(_EXCLUSIVE))
        if exclusive in (["true"], [IN_CLUSTER]):
            options[_EXCLUSIVE] = ["true"]
        if options.get("egress") != ["deny"]:
            options |= scope.outbound(entry).options()
        if scope.host_ports:
            options["host-port"] = [*scope.host_ports, *options.get("host-port", ())]
        if host == scope.host and document.ip:
            options["ip"] = [document.ip]
        if entry.kind != EXTERNAL:
            ip = options.get("ip", [None])[0]
            self._check_host(host, ip, document.path, entry.line_of("name"), entry.lines.get("ip"))
        if "hostname" in options and scope.host != self._root.source.name:  # each worktree needs its own
            options["hostname"] = [f"{options['hostname'][0]}.{scope.host}"]
        if "link" in options:
            own_hosts = {*self._copy_hosts, *self._copy_hosts.values(), *links.values()}
            options["link"] = [for_part(link, own_hosts) for link in options["link"]]
        explicit_aliases = {link.partition("=")[0].lower() for link in options.get("link", ())}
        links = {alias: name for alias, name in links.items() if alias not in explicit_aliases}
        tags = [f"{app_tags.PART}={host}/{entry.name}", f"{app_tags.FILE}={self._digest}"]
        tags += [f"{app_tags.PRIVATE}=true"] if entry.opens_privately else []
        tags += [f"{app_tags.SINGLETON}=true"] if entry.singleton else []
        tags += [f"{app_tags.EXCLUSIVE_IN_CLUSTER}=true"] if exclusive == [IN_CLUSTER] else []
        tags += [f"{app_tags.SHARES_PORTS}=true"] if exclusive == ["false"] else []
        for target in dict.fromkeys(_reachable_targets(scope, entry)):
            tags.append(f"{app_tags.NEEDS}={target if target.endswith('*') else target.removeprefix(f'{host}/')}")
        checked = PartOptions() if entry.kind == EXTERNAL else _checked(document.path, entry, options, tags, links)
        openings = [opening.parse(text) for text in checked.values(ProgramSpec.open)]
        exposures = [exposure.parse(text.partition("/")[0]) for text in checked.values(ProgramSpec.expose)]
        ports = [each.port for each in openings] + [each.port for each in exposures]
        is_needed = any(entry.name in other.needs for other in scope.entries.values())
        is_server = ports or (is_needed and not entry.may_not_listen)
        return Part(
            key=scope.prefix + entry.name,
            kind=entry.kind,
            host=host,
            command=entry.command,
            folder=source.folders.get(entry.name, source.folder),
            env=env,
            options=checked,
            links=links,
            needs=needs,
            instances=entry.instances,
            is_scalable=entry.instances > 1 or "instances" in entry.lines,
            restart=entry.restart,
            stop_signal=entry.stop_signal,
            ready=LISTEN if isinstance(entry.ready, int) or (entry.ready == AUTO and is_server) else entry.ready,
            ports=[entry.ready] if isinstance(entry.ready, int) else ports,
            health=options.get("health", [""])[0].partition(":")[0].strip().lower(),
            opens=[each.host_port for each in openings],
            opens_any=entry.opens_any,
            is_needed=False,
            stop_timeout=entry.stop_timeout,
            is_per_host=entry.per_host,
            dir=os.path.normpath(entry.dir) if "dir" in entry.lines else "",
        )


def _asks_for_docker(source: Source) -> bool:
    return source.document.docker or any(map(_asks_for_docker, source.included.values()))


def _included_scope(scope: _Scope, entry: AppEntry, needs: list[str]) -> _Scope:
    dependencies = [scope.entries[name] for name in entry.reaches if name in scope.entries]
    targets = None
    if scope.source.document.strict or scope.outside_targets is not None:
        targets = [scope.target(other) for other in dependencies if other.kind != ONCE]
        targets += [] if scope.source.document.strict else scope.outside_targets or []
    links = scope.links | {other.name: scope.host_of(other) for other in dependencies if other.kind != ONCE}
    source, prefix = scope.source.included[entry.name], f"{scope.prefix}{entry.name}/"
    return _Scope(
        source,
        scope.host_of(entry),
        prefix,
        needs,
        entry.env | scope.env,
        links,
        targets,
        host_ports.parse(scope.host_ports),
        scope.outbound().for_include(),
    )


def _hosts(scope: _Scope) -> Iterator[str]:
    """Yield the scope's virtual host and all those below it."""
    yield scope.host
    for entry in scope.entries.values():
        if entry.kind == INCLUDE:
            yield from _hosts(_included_scope(scope, entry, []))
        elif entry.kind != EXTERNAL:
            yield scope.host_of(entry)


def _reachable_targets(scope: _Scope, entry: AppEntry) -> list[str]:
    """Return the targets that a part may reach, or an empty list if it is not restricted."""
    if scope.source.document.strict:
        dependencies = [scope.entries[name] for name in entry.reaches]
        return [scope.target(other) for other in (entry, *dependencies) if other is entry or other.kind != ONCE]
    if scope.outside_targets is None:
        return []
    hosts = [scope.host, *(scope.host_of(other) for other in scope.entries.values())]
    return [*(f"{host}/*" for host in hosts), *scope.outside_targets]


def _valid_links(links: dict[str, str]) -> dict[str, str]:
    """Return the links without invalid names and without aliases of a name to itself."""
    valid = {}
    for alias, name in links.items():
        with suppress(Refusal):  # a part may be called "1" or "localhost"
            if check_name(alias) != check_name(name):
                valid[check_name(alias)] = name
    return valid


def _shared_groups(document: AppFile) -> list[str]:
    """Return the group tags that `app run` needs to reach all parts. Return none if any part has no group."""
    programs = [entry for entry in document.entries.values() if entry.kind == RUN]
    groups = [{tag for tag in entry.options.get("tag", ()) if tag.startswith("group=")} for entry in programs]
    return sorted(set().union(*groups)) if all(groups) else []


def _check_references(document: AppFile, entry: AppEntry) -> None:
    """Raise FileError if an entry needs or calls an unknown part, or calls a step."""
    entries = document.entries
    for key, names in (("needs", entry.needs), ("calls", entry.calls)):
        for name in names:
            if name not in entries:
                similar = similar_names(name[:80], entries)
                hint = f"did you mean {similar[0]}?" if similar else f"it has {', '.join(list(entries)[:30])}"
                reason = f"{key}: this file has no part {format_value(name)}: {hint}"
                raise FileError(document.path, entry.line_of(key), reason)
    for name in entry.calls:
        if entries[name].kind == ONCE:
            reason = f"calls: {name} is a step, which serves no other part: to wait for it, move it to needs"
            raise FileError(document.path, entry.line_of("calls"), reason)


def _dependency_order(document: AppFile) -> list[AppEntry]:
    """Return the entries in dependency order, otherwise in file order. Raises FileError for unknown needs or cycles."""
    entries = document.entries
    for entry in entries.values():
        _check_references(document, entry)
    sorter = TopologicalSorter({name: entry.needs for name, entry in entries.items()})
    try:
        sorter.prepare()
    except CycleError as error:
        cycle = error.args[1][::-1]
        advice = "remove one, or move it to calls, which lets a part connect to another without waiting for it"
        reason = f"the needs form a cycle ({' → '.join(cycle)}): {advice}"
        raise FileError(document.path, entries[cycle[0]].line_of("needs"), reason) from None
    order: list[AppEntry] = []
    while ready := sorter.get_ready():
        order += sorted((entries[name] for name in ready), key=lambda entry: entry.line)
        sorter.done(*ready)
    return order


def _checked(path: str, entry: AppEntry, options: Options, tags: list[str], links: dict[str, str]) -> PartOptions:
    """Return the options of `appswitch run` for an entry. Raises FileError if the switch would refuse them.

    `tags` are the tags that make the program a part. `links` are validated too, but are not in the result.
    """
    for tag in options.get("tag", ()):
        if (key := tag.partition("=")[0]) in app_tags.KEYS:
            raise FileError(path, entry.line_of("tag"), f"the tag {key} is set by AppSwitch: choose another key")
    checked = PartOptions.of_table(options | {"tag": [*options.get("tag", ()), *tags]})
    if "hostname" in options:
        options = options | {"hostname": [hostnames.example(options["hostname"][0], entry.instances)]}
    if problem := _refusal_message(options):
        # Not every message names its option, so find the key whose removal changes the message.
        keys = [*(key for key in entry.options if problem.startswith(f"--{key} ")), *entry.options]
        causes = (key for key in keys if _refusal_message(_without(options, key)) != problem)
        # Flags become the keys of app.toml, except in the advice to run `appswitch forward`.
        without_dashes = re.sub(r"(?<![\w'-])(?<!appswitch forward )--(?=[a-z])", "", problem)
        raise FileError(path, entry.line_of(next(causes, "")), without_dashes)
    options = options | {"tag": [*options.get("tag", ()), *tags]}
    if problem := _refusal_message(options | {"tag": [*options["tag"], f"{app_tags.MANAGED}=true"]}):
        reason = f"[{entry.name}] has too many tags, and with strict each of its needs and calls is one ({problem})"
        raise FileError(path, entry.line_of("needs" if entry.needs else "calls"), reason)
    if problem := _refusal_message(options | {"link": [*options.get("link", ()), *map("=".join, links.items())]}):
        raise FileError(path, entry.line, f"the application has too many parts with long names ({problem})")
    return checked


def _without(options: Options, key: str) -> Options:
    """Return the options without `key`. The name is replaced by a placeholder instead."""
    return {"name": ["app"]} | {other: values for other, values in options.items() if other != key}


def _refusal_message(options: Options) -> str | None:
    """Return the message with which the switch would refuse these options, or None."""
    values = {BY_NAME[key]: given if isinstance(BY_NAME[key], Repeated) else given[0] for key, given in options.items()}
    try:
        check_request(ProgramSpec(values).request())
    except Refusal as refusal:
        return str(refusal)
    return None
