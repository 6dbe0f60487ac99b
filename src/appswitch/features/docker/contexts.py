"""Finds the engine as the `docker` command does, and checks that a copy can use it."""

import hashlib
import json
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from appswitch.features.docker.engine import DockerEngine
from appswitch.features.docker.settings import DEFAULT_SOCKET, SOCKET_SUFFIX, DockerError

_UNIX = "unix://"
_DEFAULT_CONTEXT, _DEFAULT_HOST = "default", _UNIX + DEFAULT_SOCKET
#: Seconds for which a command waits for the engine's answer.
TIMEOUT = 30.0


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
        raise DockerError(f"{origin} names the socket of a copy, not that of an engine: unset it")
    return path


def check_engine(path: str) -> None:
    """Raise DockerError unless Docker's own engine answers at this socket."""
    version = DockerEngine(path, TIMEOUT).ask("GET", "version")
    if any("podman" in component.get("Name", "").lower() for component in version.get("Components") or ()):
        raise DockerError(
            f"{path} is Podman's socket, and only Docker's engine can be separated: use that, or add --no-docker"
        )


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
        raise DockerError(f"{origin} does not exist in {folder}: choose another with `docker context use`")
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
