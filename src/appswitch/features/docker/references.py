"""Finds the container, volume or network that a client means by a name or an ID."""

import re
import secrets
from typing import NamedTuple

from appswitch.features.docker import replies
from appswitch.features.docker.engine import DockerEngine
from appswitch.features.docker.names import CONTAINERS, VOLUMES, Names, name_of
from appswitch.features.docker.settings import Document

#: No object has a name that begins with this.
ABSENT = f"absent-{secrets.token_hex(8)}-"
_CONTAINER_NAME = re.compile(r"/?[a-zA-Z0-9][a-zA-Z0-9_.-]+")
_ID_PREFIX = re.compile(r"[0-9a-f]+")


class Referent(NamedTuple):
    """What a client's reference stands for.

    `spelling` is the reference to give to the engine. If the copy has no such object, the engine has none under that
    spelling either, so the client gets the engine's own answer for a missing one.
    """

    spelling: str
    found: Document | None = None  # the inspected object, if the copy may use it
    hidden: Document | None = None  # an object that the reference would otherwise reach

    @property
    def is_taken(self) -> bool:
        """Whether another copy's object has the name that this copy's would have."""
        return self.spelling.startswith(ABSENT)


def resolve(engine: DockerEngine, names: Names, kind: str, reference: str) -> Referent:
    """Look up a reference, first with the copy's prefix. Raises DockerError."""
    missing = Referent(real := names.real(reference))
    for candidate in dict.fromkeys([*names.real_forms(reference), reference.removeprefix("/")]):
        if (found := engine.inspect(kind, candidate)) is None:
            continue
        if replies.is_listed(kind, found, names, is_selected=True):
            # Once the object is gone, a name such as `db` could be the beginning of another one's ID.
            return Referent(found.get("Id", candidate) if _ID_PREFIX.fullmatch(candidate) else candidate, found)
        missing = Referent(ABSENT + real if candidate == real else missing.spelling, hidden=found)
    return missing


def new_name(engine: DockerEngine, names: Names, kind: str, name: str) -> str:
    """Return the engine's name for an object that a client creates or renames. Raises DockerError.

    The name stays plain if the engine refuses it. If the copy has an object of that name already, it is the form which
    that one has, because the new object would otherwise hide it.
    """
    if not names.is_separate or (kind == CONTAINERS and not _CONTAINER_NAME.fullmatch(name)):
        return name
    found = resolve(engine, names, kind, name).found
    if found and names.shown(name_of(found)) == name.removeprefix("/"):
        return name_of(found)
    return names.real(name) if kind == VOLUMES else names.real_in_dns(name)
