"""Reads the files in which releases up to 0.9.0 have kept what is now in `records.py` and `settings.py`."""

import hashlib
import json
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from appswitch.app.file import start_command
from appswitch.app.file.git_layout import RepositoryPlace
from appswitch.app.store import files
from appswitch.app.store.checkouts import KnownCheckout
from appswitch.app.store.records import CopyRecord, Origin
from appswitch.model.options import host_ports
from appswitch.model.options.host_ports import HostPorts
from appswitch.model.sandbox.user_folders import DOCKER
from appswitch.util import formats

_ENV_FILES, _COMMAND = "env-files.json", "command.json"


class EarlierSettings(NamedTuple):
    """The settings of one folder, each of which had a file of its own, and the paths of those files."""

    host_ports: HostPorts
    docker: bool | None
    command: Sequence[str]
    paths: list[Path]


def settings(places: Sequence[RepositoryPlace], homes: Sequence[str]) -> EarlierSettings:
    """Return what is stored for a folder, under the first of its places that has each setting. Raises SwitchError."""
    paths: list[Path] = []

    def first[Value](directory: str, decode: Callable[[Any], Value], *, is_per_folder: bool = False) -> Value | None:
        keys = (_key(place, is_per_folder=is_per_folder) for place in dict.fromkeys(places))
        candidates = (Path(home, directory, f"{key}.json") for key in keys for home in homes)
        found = list(dict.fromkeys(filter(os.path.exists, candidates)))
        paths.extend(found)
        return files.read_settings(found[0], decode) if found else None

    ports = first("host-ports", lambda fields: host_ports.parse([fields["ports"]]))
    docker = first("docker-options", _docker_choice)
    command = first("commands", _command, is_per_folder=True)
    return EarlierSettings(ports or (), docker, command or (), paths)


def origin(run: Path, run_dir: str) -> Origin:
    """Return how the run with this directory was started. Its `folder` is None if only the switch is known."""
    found = Origin(run_dir)
    with suppress(*files.DAMAGE):
        found = Origin.from_json(json.loads((run / "logs/origin.json").read_bytes()))
    with suppress(*files.DAMAGE):
        found = found._replace(env_files=start_command.decode(json.loads((run / _ENV_FILES).read_bytes())))
    with suppress(*files.DAMAGE):
        found = found._replace(command=start_command.decode(json.loads((run / _COMMAND).read_bytes())))
    return found


def remove_origin(run: Path) -> None:
    """Remove what `origin` reads, before a new runner starts. That empties the logs. Raises OSError."""
    for name in (_ENV_FILES, _COMMAND):
        (run / name).unlink(missing_ok=True)


def docker_records(homes: Sequence[str]) -> Iterator[CopyRecord]:
    """Yield the copies that have used Docker. Their `file` is unknown, so only their owner can identify them."""
    for path in (path for home in homes for path in sorted(Path(home, DOCKER).glob("*.json"))):
        with suppress(*files.DAMAGE):
            fields = json.loads(path.read_bytes())
            yield CopyRecord(
                path,
                fields["name"],
                checkout=KnownCheckout.from_json(fields),
                docker_owner=fields["owner"],
                docker_engines=(fields["engine"],),
            )


def _key(place: RepositoryPlace, *, is_per_folder: bool) -> str:
    subfolder = ["/".join(place.subfolder.parts)] if is_per_folder and place.subfolder.parts else []
    return hashlib.sha256(os.fsencode("\0".join([str(place.common_dir), *subfolder]))).hexdigest()[:16]


def _docker_choice(fields: Any) -> bool:
    if fields["version"] != formats.DOCKER_OPTION_FILE or not isinstance(choice := fields["docker"], bool):
        raise ValueError("it has another version")
    return choice


def _command(fields: Any) -> Sequence[str]:
    if fields["version"] != formats.COMMAND_FILE:
        raise ValueError("it has another version")
    return start_command.decode(fields["command"])
