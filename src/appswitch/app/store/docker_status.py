"""The place of a copy's Docker socket, and the file beside it in which the runner describes the copy's containers.

The runner removes the file once it has stopped the containers, so one that remains means that they may still run.
"""

import hashlib
import json
import os
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from appswitch.app.store.state import StateDir
from appswitch.features.docker.link import RunningContainer
from appswitch.features.docker.settings import SOCKET_SUFFIX, DockerSettings
from appswitch.linux import storage
from appswitch.model.sandbox.user_folders import DOCKER


class DockerStatus(NamedTuple):
    """The contents of the file, whose keys are these field names."""

    settings: DockerSettings
    containers: Sequence[RunningContainer] = ()


def socket_path(copy: StateDir) -> str:
    """Return the path of a copy's socket. It is not in the copy's directory, because clients need a short one."""
    return f"{copy.home}/{DOCKER}/{hashlib.sha256(os.fsencode(copy.path)).hexdigest()[:12]}{SOCKET_SUFFIX}"


def read(copy: StateDir) -> DockerStatus | None:
    """Return what the copy's runner has last written, or None if it has no Docker of its own."""
    with suppress(OSError, ValueError, LookupError, TypeError), open(_path(socket_path(copy)), "rb") as file:
        document = json.load(file)
        containers = [RunningContainer.from_json(row) for row in document["containers"]]
        return DockerStatus(DockerSettings.from_json(document["settings"]), containers)
    return None


def write(status: DockerStatus) -> None:
    """Replace the file. Raises OSError."""
    path = _path(status.settings.socket)
    document = {"settings": status.settings._asdict(), "containers": [each._asdict() for each in status.containers]}
    storage.replace_without_sync(path, json.dumps(document).encode())


def remove(settings: DockerSettings) -> None:
    """Remove the file and the socket."""
    for path in (_path(settings.socket), settings.socket):
        with suppress(OSError):
            os.unlink(path)


def _path(socket: str) -> str:
    return socket.removesuffix(SOCKET_SUFFIX) + ".status"
