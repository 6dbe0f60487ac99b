"""Installs our runc wrapper and its settings in a folder from which a container engine can safely run it as root."""

import os
import re
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from appswitch.linux import storage
from appswitch.model.identity import Refusal

RUNTIME = "appswitch-runc"
PROGRAMS = (RUNTIME, "appswitch-init")
FOLDER = "/usr/local/libexec/appswitch"
SCOPED, FLAT = "scoped", "flat"  # container names are, or are not, qualified by project or namespace
OUTSIDE, CONTAINERS = "outside", "containers"  # whose names come first for a plain container on the default bridge
HOST, CLUSTER = "host", "cluster"  # where the instances of a Compose service that this host has may run
#: The folder in which tools/build_runtime.py puts the executables.
BUILT = Path(__file__).with_name("bin")


class Naming(NamedTuple):
    """What an installation has chosen for containers' names, as the functions of the same meaning below return it."""

    scoped: bool
    outside_first: bool
    local_services: bool


def files(folder: Path, control: str, runc: str, wait: int, naming: Naming) -> dict[Path, bytes]:
    """Return the files of a runtime that waits up to `wait` seconds for a switch at `control`. Raises Refusal."""
    for path in (str(folder), control, runc):
        if re.search(r'["\\]', path) or not path.isprintable():
            raise Refusal(f"the path {path!r} has a quote, a backslash or a control character: choose another")
    if not all((BUILT / name).exists() for name in PROGRAMS):
        raise Refusal("the container runtime was not built: install gcc and libc6-dev, then reinstall AppSwitch")
    _check_private(folder)
    names = SCOPED if naming.scoped else FLAT
    first = OUTSIDE if naming.outside_first else CONTAINERS
    scope = HOST if naming.local_services else CLUSTER
    settings = f"{control}\n{runc}\n{wait}\n{names}\n{first}\n{scope}\n".encode()
    return {folder / "settings": settings} | {folder / name: (BUILT / name).read_bytes() for name in PROGRAMS}


def _check_private(folder: Path) -> None:
    """Raise Refusal if another user can write to the folder or to one of its parents."""
    for path in filter(Path.exists, (folder, *folder.parents)):
        status = path.stat()
        sticky = status.st_mode & stat.S_ISVTX and path != folder
        write_bits = stat.S_IWOTH | (stat.S_IWGRP if status.st_gid else 0)
        if status.st_uid not in (0, os.geteuid()) or (status.st_mode & write_bits and not sticky):
            raise Refusal(f"others can write to {path}, and the engine runs its files as root: choose another --dir")


def write(contents: dict[Path, bytes]) -> None:
    """Replace all of these files or none of them. Existing files keep their owner and mode. Raises OSError."""
    # The suffix is not ".new", because an administrator may use that for a copy of an engine's settings.
    storage.write_all([_file(path, data) for path, data in contents.items()], 0o755, f".appswitch-{os.getpid()}")


@contextmanager
def tentatively(contents: dict[Path, bytes]) -> Iterator[None]:
    """Write these files, and restore them if the block raises an exception. Raises OSError."""
    old = {path: path.read_bytes() for path in contents if path.exists()}
    new_folders = {folder for path in contents for folder in path.parents if not folder.exists()}
    write(contents)
    try:
        yield
    except BaseException:
        write(old)
        for path in contents.keys() - old.keys():
            path.unlink()
        for folder in sorted(new_folders, reverse=True):
            folder.rmdir()
        raise


def _file(path: Path, data: bytes) -> storage.File:
    if not path.exists():
        return storage.File(str(path), data, 0o755 if path.name in PROGRAMS else 0o644)
    old = path.stat()
    return storage.File(str(path), data, stat.S_IMODE(old.st_mode), (old.st_uid, old.st_gid))


def has_scoped_names(folder: Path) -> bool:
    """Return whether this installation qualifies names by project or namespace. Older ones use flat names."""
    return _read_settings(folder)[3:4] == [SCOPED]


def has_outside_first(folder: Path) -> bool:
    """Return whether plain containers on the default bridge resolve names as under runc. In older ones they do not."""
    return _read_settings(folder)[4:5] == [OUTSIDE]


def has_local_services(folder: Path) -> bool:
    """Return whether a Compose service of this host never leads to another host's. In older installations it does."""
    return _read_settings(folder)[5:6] == [HOST]


def naming_of(folder: Path) -> Naming:
    return Naming(has_scoped_names(folder), has_outside_first(folder), has_local_services(folder))


def is_installed(folder: Path) -> bool:
    return (folder / "settings").exists()


def runc_of(folder: Path) -> str:
    """Return the path of the OCI runtime that this installation calls."""
    return "".join(_read_settings(folder)[1:2])


def _read_settings(folder: Path) -> list[str]:
    """Return the lines of the settings, which native/container/runc.c reads too: socket, runc, timeout and naming."""
    return os.fsdecode((folder / "settings").read_bytes()).splitlines()
