"""The place of a copy's Docker socket, and the file beside it in which the runner describes the copy's containers.

The runner removes the file once it has stopped the containers, so one that remains means that they may still run.
"""

import hashlib
import json
import os
import shutil
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from appswitch.app.store.state import StateDir
from appswitch.control.errors import SwitchError
from appswitch.features.docker.link import RunningContainer
from appswitch.features.docker.settings import SOCKET_SUFFIX, DockerSettings, is_address
from appswitch.linux import storage
from appswitch.model.sandbox.user_folders import DOCKER


class DockerStatus(NamedTuple):
    """The contents of the file, whose keys are these field names."""

    settings: DockerSettings
    containers: Sequence[RunningContainer] = ()
    has_proxy: bool = True  # without one, the copy has started no container


def socket_path(copy: StateDir) -> str:
    """Return the path of a copy's socket. It is not in the copy's directory, because clients need a short one."""
    return f"{copy.home}/{DOCKER}/{_socket_name(copy.path)}"


def terminal_path(settings: DockerSettings) -> str:
    """Return the socket's path for a plain terminal, which belongs to one checkout.

    `socket_path` depends on the copy's name alone, so another checkout may have it while this copy is down.
    """
    return f"{os.path.dirname(settings.socket)}/{_socket_name(f'{settings.socket}:{settings.root}')}"


def link_for_terminal(settings: DockerSettings) -> None:
    """Give the socket its `terminal_path`. A hard link cannot lead to a later copy's socket. Raises OSError."""
    path = terminal_path(settings)
    with suppress(FileNotFoundError):
        if os.path.samefile(path, settings.socket):
            return
        os.unlink(path)
    with suppress(FileExistsError):  # another process has just done it
        os.link(settings.socket, path)


def check_address(copy: StateDir) -> None:
    """Raise SwitchError unless DOCKER_HOST can name a copy's socket."""
    if not is_address(socket_path(copy)):
        raise SwitchError(f"Docker cannot use a socket in {copy.home}: set XDG_STATE_HOME to a short, plain path")


def home_of(settings: DockerSettings) -> str:
    """Return the state home that has a copy's socket."""
    return os.path.dirname(os.path.dirname(settings.socket))


def read(copy: StateDir) -> DockerStatus | None:
    """Return what the copy's runner has last written, or None if it has no Docker of its own."""
    with suppress(OSError, ValueError, LookupError, TypeError), open(_path(socket_path(copy)), "rb") as file:
        document = json.load(file)
        containers = [RunningContainer.from_json(row) for row in document["containers"]]
        return DockerStatus(DockerSettings.from_json(document["settings"]), containers, document.get("has_proxy", True))
    return None


def write(status: DockerStatus) -> None:
    """Replace the file. Raises OSError."""
    path = _path(status.settings.socket)
    containers = [each._asdict() for each in status.containers]
    document = {"settings": status.settings._asdict(), "containers": containers, "has_proxy": status.has_proxy}
    storage.replace_without_sync(path, json.dumps(document).encode())


def remove(settings: DockerSettings) -> None:
    """Remove the file, the socket and Compose's locks."""
    shutil.rmtree(settings.lock_folder, ignore_errors=True)
    for path in (_path(settings.socket), terminal_path(settings), settings.socket):
        with suppress(OSError):
            os.unlink(path)


def _socket_name(key: str | os.PathLike[str]) -> str:
    return hashlib.sha256(os.fsencode(key)).hexdigest()[:12] + SOCKET_SUFFIX


def _path(socket: str) -> str:
    return socket.removesuffix(SOCKET_SUFFIX) + ".status"
