"""What the proxy of one copy needs to know, and the error of this package. This module does no I/O."""

import hashlib
import json
import os
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from appswitch.control.errors import SwitchError
from appswitch.features.docker import shell_variables

#: A JSON object of Docker's API.
Document = dict[str, Any]
DEFAULT_SOCKET = "/var/run/docker.sock"
SOCKET_SUFFIX = shell_variables.SOCKET_SUFFIX
#: sun_path holds 108 bytes, including the terminating NUL (unix(7)).
_MAX_ADDRESS = 107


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
    record: str = ""  # the path of the copy's record
    refusal: str = ""  # if this is set, the socket answers each request with it
    is_expected: bool = False  # the project is known to use Docker
    projects: Sequence[str] = ()  # the Compose projects that its files name
    other_ports: Sequence[int] = ()  # the machine's ports that containers outside the copy have published

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> DockerSettings:
        values: dict[str, Any] = {name: fields[name] for name in cls._fields if name in fields}
        values |= {name: tuple(value) for name, value in values.items() if isinstance(value, list)}
        return cls(**values)

    @property
    def digest(self) -> str:
        """A short text that differs if a runner cannot serve both settings."""
        return hashlib.sha256(json.dumps([self.socket, self.engine, self.owner, self.root]).encode()).hexdigest()[:12]

    @property
    def usage_file(self) -> str:
        """The path of the file that lists the containers which the copy has used."""
        return f"{os.path.dirname(self.socket)}/{self.owner}.used"

    @property
    def lock_folder(self) -> str:
        """The folder in which `docker compose watch` has its locks, which are named after the project alone."""
        return self.socket.removesuffix(SOCKET_SUFFIX) + ".locks"

    def environment(self, variables: Mapping[str, str]) -> dict[str, str]:
        """Return the variables with which Docker's clients use the copy's socket, or else the path that it covers."""
        path = self.socket if is_address(self.socket) else self.engine or DEFAULT_SOCKET
        return shell_variables.leading_to(variables, path)


def is_address(path: str) -> bool:
    """Return whether DOCKER_HOST can name the socket at this path."""
    return len(os.fsencode(path)) <= _MAX_ADDRESS and set(path).isdisjoint("%?#")
