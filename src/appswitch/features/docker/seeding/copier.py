"""The proxy's side of a *copier*, the helper container that copies one batch of volumes (`copier_program.py`)."""

import json
import os
import shutil
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

from appswitch.features.docker import helpers
from appswitch.features.docker.endpoints import ApiCall
from appswitch.features.docker.engine import DockerEngine
from appswitch.features.docker.names import CONTAINERS, OWNER_LABEL
from appswitch.features.docker.settings import SOCKET_SUFFIX, DockerError, DockerSettings, Document

_NAME_PREFIX = "appswitch-copier-"
#: With these, `cp` can keep owners, modes, file capabilities and special files.
_CAPABILITIES = ("CHOWN", "FOWNER", "FSETID", "SETFCAP", "MKNOD")
_MAX_MESSAGE = 1 << 17


class Copier:
    """A running copier. `origins` maps this copy's volumes to the source's. Everything raises DockerError."""

    def __init__(self, engine: DockerEngine, settings: DockerSettings, origins: Mapping[str, str]) -> None:
        self._engine, self._settings, self._origins = engine, settings, origins
        #: The containers that it has paused, and not resumed yet.
        self._paused: Sequence[str] = ()
        path = settings.socket.removesuffix(SOCKET_SUFFIX) + ".data.sock"
        try:
            _, self._link = helpers.start(engine, _NAME_PREFIX, _description(settings, origins), path)
        except (OSError, DockerError) as error:
            raise DockerError(
                f"its helper container has not started ({error}), which must be able to mount this machine's files", 500
            ) from None

    def empty_volumes(self) -> list[str]:
        """Return those of this copy's volumes that have no files. Call this first."""
        return list(self._receive()["empty"])

    def copy(self, volumes: Sequence[str], on_news: Callable[[Document], None]) -> int:
        """Copy into these volumes, and return the number of bytes. `on_news` gets each message before the last."""
        with suppress(OSError):  # then no answer arrives
            self._link.send(json.dumps({name: self._origins[name] for name in volumes}).encode())
        while "done" not in (message := self._receive()):
            self._paused = message.get("paused", self._paused)
            on_news(message)
        return int(message["done"])

    def close(self) -> None:
        """Wait until the container is gone. If it was killed, resume what it has paused."""
        self._link.close()
        for key in self._paused:
            self._engine.request(ApiCall("POST", "", (CONTAINERS, key, "unpause")))
        await_all(self._engine, self._settings)

    def _receive(self) -> Document:
        data = b""
        with suppress(OSError):
            data = self._link.recv(_MAX_MESSAGE)
        message: Document = json.loads(data) if data else {"error": "its helper container was killed"}
        if "error" in message:
            raise DockerError(message["error"], 500)
        return message


def await_all(engine: DockerEngine, settings: DockerSettings) -> None:
    """Wait until a copy's copiers, whose connections have ended, are gone. A killed one would resume nothing."""
    for row in engine.list(CONTAINERS, f"{OWNER_LABEL}={_owner(settings)}"):
        if engine.request(ApiCall("DELETE", "", (CONTAINERS, row["Id"]))).status == 409:  # it runs, or is being removed
            engine.request(ApiCall("POST", "", (CONTAINERS, row["Id"], "wait"), (("condition", "removed"),)))


def _owner(settings: DockerSettings) -> str:
    return f"{settings.owner}.copier"


def _description(settings: DockerSettings, origins: Mapping[str, str]) -> Document:
    """Return the body of the request that creates a copier. Raises OSError."""
    # The user's copiers take turns, because one would otherwise resume a container that another is still reading.
    lock = f"{os.path.dirname(settings.socket)}/copier.lock"
    os.close(os.open(lock, os.O_RDONLY | os.O_CREAT, 0o600))
    cp = os.path.realpath(shutil.which("cp", path=os.defpath) or shutil.which("cp") or "/bin/cp")
    description = helpers.describe(_owner(settings), "seeding/copier_program.py", [cp], _CAPABILITIES)
    description["HostConfig"]["Mounts"] += [
        helpers.bind(cp, cp),
        helpers.bind(lock, "/lock"),
        helpers.bind(settings.engine, "/engine.sock"),
        *(_volume(name, "/from", is_read_only=True) for name in set(origins.values())),
        *(_volume(name, "/to", is_read_only=False) for name in origins),
    ]
    return description


def _volume(name: str, folder: str, *, is_read_only: bool) -> Document:
    place = {"Source": name, "Target": f"{folder}/{name}"}
    return {"Type": "volume", **place, "ReadOnly": is_read_only, "VolumeOptions": {"NoCopy": True}}
