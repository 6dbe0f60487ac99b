"""What the proxy of one copy needs to know, and the error of this package. This module does no I/O."""

import hashlib
import json
import os
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from appswitch.control.errors import SwitchError

#: A JSON object of Docker's API.
Document = dict[str, Any]
DEFAULT_SOCKET = "/var/run/docker.sock"
#: The end of the path of every copy's socket.
SOCKET_SUFFIX = ".copy.sock"
#: These variables would lead a client past the copy's socket, or make it speak TLS there.
_OVERRIDING_VARIABLES = ("DOCKER_CONTEXT", "DOCKER_TLS", "DOCKER_TLS_VERIFY", "DOCKER_CERT_PATH")


class DockerError(SwitchError):
    """A request is refused, or the engine has failed. A client gets the HTTP `status`."""

    def __init__(self, message: str, status: int = 400) -> None:
        super().__init__(message)
        self.status = status


class DockerSettings(NamedTuple):
    """The settings of one copy. The field names are JSON keys."""

    socket: str  # the path of the copy's socket
    engine: str  # the path of the engine's socket
    owner: str  # identifies the copy in labels
    root: str  # the top folder of its checkout, which may lie behind a `current` link
    #: Labels as KEY=VALUE, of objects with plain names that a separate copy had before it got its prefix.
    kept: Sequence[str] = ()  # this copy's
    kept_by_others: Sequence[str] = ()

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> DockerSettings:
        settings = cls(**{name: fields[name] for name in cls._fields if name in fields})
        return settings._replace(kept=tuple(settings.kept), kept_by_others=tuple(settings.kept_by_others))

    @property
    def digest(self) -> str:
        """A short text that differs if a runner cannot serve both settings."""
        return hashlib.sha256(json.dumps([self.socket, self.engine, self.owner, self.root]).encode()).hexdigest()[:12]

    @property
    def usage_file(self) -> str:
        """The path of the file that lists the containers which the copy has used."""
        return f"{os.path.dirname(self.socket)}/{self.owner}.used"

    def environment(self, variables: Mapping[str, str]) -> dict[str, str]:
        """Return the variables with which Docker's clients use the copy's socket."""
        kept = {name: value for name, value in variables.items() if name not in _OVERRIDING_VARIABLES}
        return kept | {"DOCKER_HOST": f"unix://{self.socket}"}
