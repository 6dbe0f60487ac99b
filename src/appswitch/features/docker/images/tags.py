"""Translates between the tags that a copy's clients use and its private ones. This module does no I/O.

The tag `shop-web:1` of the copy OWNER is OWNER.appswitch.invalid/shop-web:1. No registry can have that name.
"""

import re
from typing import NamedTuple

from appswitch.features.docker.names import is_main

_DOMAIN = ".appswitch.invalid/"
_ANY_PRIVATE = re.compile(rf"[a-z0-9-]+{re.escape(_DOMAIN)}")
#: Stands for the colon before a registry's port, which only the first piece of a name may have.
_PORT = ".port-"
_HUB = "docker.io"
_OFFICIAL = "library/"


def is_private(name: str) -> bool:
    """Return whether a name of the engine is a private one of any copy."""
    return bool(_ANY_PRIVATE.match(name))


def _split_registry(name: str) -> tuple[str, str]:
    """Return the registry, which is "" for Docker Hub, and the rest of a name."""
    first, slash, rest = name.partition("/")
    if not slash or not (first == "localhost" or "." in first or ":" in first):
        return "", name
    return "" if first in (_HUB, f"index.{_HUB}") else first, rest


def familiar(name: str) -> str:
    """Return the short form of a name, in which the engine lists it."""
    registry, rest = _split_registry(name)
    if registry:
        return name
    return rest.removeprefix(_OFFICIAL) if rest.count("/") == 1 else rest


def qualified(name: str) -> str:
    """Return the long form of a name, which BuildKit and archives use."""
    registry, rest = _split_registry(name)
    if registry:
        return name
    return f"{_HUB}/{rest}" if "/" in rest else f"{_HUB}/{_OFFICIAL}{rest}"


def repository_of(name: str) -> str:
    """Return the short form of a name without its tag or digest."""
    return re.sub(r":[^:/]*$", "", familiar(name).partition("@")[0])


def with_tag(name: str) -> str:
    """Return the short form of a name, with the tag `latest` if it has neither a tag nor a digest."""
    name = familiar(name)
    return f"{name}:latest" if name == repository_of(name) else name


class ImageTags(NamedTuple):
    """The tags of the copy `owner`. As in `Names`, the engine has the *real* ones, and clients see the *shown* ones."""

    owner: str

    @property
    def is_separate(self) -> bool:
        return not is_main(self.owner)

    @property
    def prefix(self) -> str:
        return self.owner + _DOMAIN

    def is_own(self, real_name: str) -> bool:
        """Return whether a name is a private one of this copy."""
        return real_name.startswith(self.prefix)

    def is_foreign(self, real_name: str) -> bool:
        """Return whether a name is a private one of another copy."""
        return is_private(real_name) and not self.is_own(real_name)

    def real(self, name: str) -> str:
        """Return the engine's name for a tag or repository that this copy makes."""
        if not name or not self.is_separate:
            return name
        registry, rest = _split_registry(name)
        if not registry:
            return self.prefix + familiar(name)
        return f"{self.prefix}{registry.lower().replace(':', _PORT)}/{rest}"

    def shown(self, text: str) -> str:
        """Replace this copy's private names in a text, which may be a single name."""
        with_port = rf"{re.escape(self.prefix)}([a-z0-9.-]+){re.escape(_PORT)}([0-9]+)/"
        return re.sub(with_port, r"\1:\2/", text).replace(self.prefix, "")
