"""Lists what an application's files ask for, and finds what the user has not accepted. This module does no I/O.

The parts of a copy share their files, so each could act through any other. Permissions therefore belong to the copy.

Changed commands, variables and health checks need no acceptance, and neither do further parts, because all of these
take effect only inside the sandbox.

The settings `egress-audit` and `egress` can lift the whole allow list, so even the first `up --sandbox` needs
`--accept-changes` for them.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from appswitch.app.file.document import EXTERNAL
from appswitch.app.plan import Plan
from appswitch.model.apps import app_tags
from appswitch.model.options import allow_list, host_ports
from appswitch.model.options.program_spec import FIELDS

NAME = "name"
ALLOW = "egress-allow"
HOST_PORT = "host-port"
#: The options of `run` that give a program nothing. Any other is a permission, including those of future versions.
_HARMLESS = frozenset(field.option for field in FIELDS if field.harmless)


class Permission(NamedTuple):
    """One thing that the files ask for: a key of app.toml, and a value."""

    key: str
    value: str = ""

    def __str__(self) -> str:
        return f"{self.key} {self.value}".rstrip()

    @property
    def opens_network(self) -> bool:
        """Whether it may lift the allow list as a whole."""
        return self.key in ("egress", "egress-audit")


#: A policy may restrict a program by its tags, so having none is a permission too.
NO_TAGS = Permission("tags", "none")
#: A Procfile's `web` has the first. Its other processes have the second, which admits only the user.
_OPEN_ANY = Permission("open", "any port")
_OPEN_PRIVATELY = Permission("open", "any port for you")


def of_plan(plan: Plan) -> set[Permission]:
    """Return the permissions that the parts and the commands of `app run` would have."""
    found = set(_of_program(plan.options, plan.hosts))
    for part in plan.parts.values():
        if part.kind != EXTERNAL:
            found.update(_of_program(part.arguments(), plan.hosts))
        if part.opens_any:
            found.add(_OPEN_ANY)
    return found


def of_allow_list(text: str) -> set[Permission]:
    """Return a permission for each entry of a normalized list."""
    return {Permission(ALLOW, entry) for entry in allow_list.entries_of(text)}


def of_host_ports(ports: host_ports.HostPorts) -> set[Permission]:
    return {Permission(HOST_PORT, host_ports.show((port,))) for port in ports}


def _of_program(arguments: Sequence[str], own_hosts: Collection[str]) -> Iterator[Permission]:
    options = [argument.removeprefix("--").partition("=")[::2] for argument in arguments]
    tags = {value for key, value in options if key == "tag"}
    own_tags = sorted(tag for tag in tags if tag.partition("=")[0] not in app_tags.KEYS)
    yield Permission("tags", " ".join(map(repr, own_tags))) if own_tags else NO_TAGS
    if f"{app_tags.PRIVATE}=true" in tags:
        yield _OPEN_PRIVATELY
    places = sorted({value for key, value in options if key == "at"})
    for key, value in options:
        if key in _HARMLESS or key in ("tag", "at") or (key, value) == ("egress", "deny"):
            continue
        if key == ALLOW:
            yield from of_allow_list(allow_list.normalize([value]))
        elif key == HOST_PORT:
            yield from of_host_ports(host_ports.parse([value]))
        elif key == "expose" and places:
            yield from (Permission(key, f"{value} at {place}") for place in places)
        elif key != "link":
            yield Permission(key, value)
        elif value.partition("=")[2] not in own_hosts:
            yield Permission(key, value.removesuffix("."))  # as the file has it (`links.for_part`)


def missing(wanted: Iterable[Permission], accepted: Collection[Permission]) -> list[Permission]:
    """Return the wanted permissions that the accepted ones do not cover, in sorted order."""
    entries = allow_list.merge(allow_list.parse_entry(value) for key, value in accepted if key == ALLOW)
    by_target = {entry.target: entry for entry in entries}

    def is_covered(permission: Permission) -> bool:
        if permission.key == ALLOW:
            entry = allow_list.parse_entry(permission.value)
            known = by_target.get(entry.target)
            return known is not None and allow_list.merge([known, entry]) == [known]
        if permission.key == HOST_PORT:
            return Permission(HOST_PORT, "all") in accepted
        return permission == _OPEN_PRIVATELY and _OPEN_ANY in accepted

    return sorted(each for each in wanted if each not in accepted and not is_covered(each))
