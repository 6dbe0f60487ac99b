"""Finds the engine as the `docker` command does, and checks that a copy can use it."""

import hashlib
import json
import os
import shutil
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from appswitch.features.docker.engine import DockerEngine
from appswitch.features.docker.settings import DEFAULT_SOCKET, SOCKET_SUFFIX, DockerError

_UNIX = "unix://"
_DEFAULT_CONTEXT, _DEFAULT_HOST = "default", _UNIX + DEFAULT_SOCKET
#: Seconds for which a command waits for the engine's answer.
TIMEOUT = 30.0
#: The same for a copy that may never use Docker.
BRIEF_TIMEOUT = 2.0
#: This folder has an entry for each active unit of systemd.
ACTIVE_UNITS = "/run/systemd/units"


def is_installed(environ: Mapping[str, str]) -> bool:
    """Return whether Docker's clients could reach an engine, now or once that is started."""
    with suppress(DockerError):
        if _find_host(environ)[0] == _DEFAULT_HOST and not os.path.lexists(DEFAULT_SOCKET):
            command = shutil.which("docker", path=environ.get("PATH"))
            return command is not None and not _is_podman_command(command)
    return True


def examine(environ: Mapping[str, str]) -> tuple[str, str]:
    """Return the engine's socket if it has one here, and why it cannot be separated. A stopped engine can."""
    try:
        path = find_engine(environ)
    except DockerError as error:
        return "", str(error)
    is_podman = "podman" in os.path.basename(os.path.realpath(path))
    if not is_podman and not is_asleep(path):
        with suppress(DockerError):
            is_podman = _is_podman(path, BRIEF_TIMEOUT)
    return path, _podman_problem(path) if is_podman else ""


def is_asleep(path: str) -> bool:
    """Return whether systemd would start the engine at the first connection to this socket."""
    socket, service = (os.path.lexists(f"{ACTIVE_UNITS}/invocation:docker.{kind}") for kind in ("socket", "service"))
    return socket and not service and os.path.realpath(path) == os.path.realpath(DEFAULT_SOCKET)


def find_engine(environ: Mapping[str, str]) -> str:
    """Return the path of the engine's socket. Raises DockerError if it has none on this machine."""
    host, origin = _find_host(environ)
    if not host.startswith(_UNIX):
        place = host.partition("://")[0] if "://" in host else "tcp"  # the rest may have a password
        raise DockerError(
            f"{origin} names an engine by {place[:20]}://, whose ports and folders may be another machine's: use one "
            "with a Unix socket, or add --no-docker"
        )
    path = os.path.abspath(host.removeprefix(_UNIX) or DEFAULT_SOCKET)
    if path.endswith(SOCKET_SUFFIX):
        raise DockerError(f"{origin} names the socket of a copy, not that of an engine: change it, or add --no-docker")
    return path


def check_engine(path: str) -> None:
    """Raise DockerError unless Docker's own engine answers at this socket."""
    if _is_podman(path, TIMEOUT):
        raise DockerError(_podman_problem(path))


def _is_podman(path: str, timeout: float) -> bool:
    version = DockerEngine(path, timeout).ask("GET", "version")
    return any("podman" in component.get("Name", "").lower() for component in version.get("Components") or ())


def _podman_problem(path: str) -> str:
    return f"{path} is Podman's socket, and only Docker's engine can be separated: use that, or add --no-docker"


def _is_podman_command(path: str) -> bool:
    """Return whether `docker` is a link to Podman, or the script that its package has."""
    with suppress(OSError), open(path, "rb") as file:
        start = file.read(1024)
        return (start.startswith(b"#!") and b"podman" in start) or os.path.realpath(path).endswith("/podman")
    return False


def _find_host(environ: Mapping[str, str]) -> tuple[str, str]:
    """Return the engine's address, and what has chosen it."""
    if host := environ.get("DOCKER_HOST", "").strip():
        return host, "DOCKER_HOST"
    folder = Path(environ.get("DOCKER_CONFIG") or Path(environ.get("HOME") or os.path.expanduser("~"), ".docker"))
    name = environ.get("DOCKER_CONTEXT") or _read(folder / "config.json", "currentContext") or _DEFAULT_CONTEXT
    origin = f"Docker's context {name[:80]}"
    if name == _DEFAULT_CONTEXT:
        return _DEFAULT_HOST, origin
    file = folder / "contexts/meta" / hashlib.sha256(os.fsencode(name)).hexdigest() / "meta.json"
    if not (host := _read(file, "Endpoints", "docker", "Host")):
        raise DockerError(
            f"{origin} does not exist in {folder}: choose another with `docker context use`, or add --no-docker"
        )
    return host, origin


def _read(path: Path, *keys: str) -> str:
    """Return a nested string of a JSON file, or "" if it lacks that. `docker` ignores a damaged file too."""
    try:
        value: Any = json.loads(path.read_bytes())
        for key in keys:
            value = value[key]
    except OSError, ValueError, LookupError, TypeError:
        return ""
    return value if isinstance(value, str) else ""
