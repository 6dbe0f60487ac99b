"""Lists what an application's files ask for, and finds what the user has not accepted. This module does no I/O.

The parts of a copy share their files, so each could act through any other. Permissions therefore belong to the copy.

Changed commands, variables and health checks need no acceptance, and neither do further parts, because all of these
take effect only inside the sandbox.

The settings `egress-audit` and `egress` can lift the whole allow list, so even the first `up --sandbox` needs
`--accept-changes` for them.
"""

from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

from appswitch.app.file.document import EXTERNAL
from appswitch.app.options import PartOptions
from appswitch.app.plan import Plan
from appswitch.model.apps import app_tags
from appswitch.model.options import allow_list, host_ports
from appswitch.model.options.fields import Flag
from appswitch.model.options.program_spec import ProgramSpec

NAME = "name"
ALLOW = "egress-allow"
HOST_PORT = "host-port"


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
            found.update(_of_program(part.all_options(), plan.hosts))
        if part.opens_any:
            found.add(_OPEN_ANY)
    return found


def of_allow_list(text: str) -> set[Permission]:
    """Return a permission for each entry of a normalized list."""
    return {Permission(ALLOW, entry) for entry in allow_list.entries_of(text)}


def of_host_ports(ports: host_ports.HostPorts) -> set[Permission]:
    return {Permission(HOST_PORT, host_ports.show((port,))) for port in ports}


def _of_program(options: PartOptions, own_hosts: Collection[str]) -> Iterator[Permission]:
    """Yield a permission for each option that is not declared as harmless, including those of future versions."""
    own_tags = sorted({tag for tag in options.values(ProgramSpec.tags) if tag.partition("=")[0] not in app_tags.KEYS})
    yield Permission("tags", " ".join(map(repr, own_tags))) if own_tags else NO_TAGS
    if options.has_tag(app_tags.PRIVATE):
        yield _OPEN_PRIVATELY
    places = sorted(set(options.values(ProgramSpec.at)))
    for field, value in options.given:
        only_denies = field is ProgramSpec.egress and value == "deny"
        if field.harmless or only_denies or field in (ProgramSpec.tags, ProgramSpec.at):
            continue
        if field is ProgramSpec.egress_allow:
            yield from of_allow_list(allow_list.normalize([value]))
        elif field is ProgramSpec.host_port:
            yield from of_host_ports(host_ports.parse([value]))
        elif field is ProgramSpec.expose and places:
            yield from (Permission(field.option, f"{value} at {place}") for place in places)
        elif field is not ProgramSpec.link:
            yield Permission(field.option, "" if isinstance(field, Flag) else value)
        elif value.partition("=")[2] not in own_hosts:
            yield Permission(field.option, value.removesuffix("."))  # as the file has it (`links.for_part`)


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
