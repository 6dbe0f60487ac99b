"""Stores the confinement of an application's folder in the user's state directory, where no sandbox can write.

It belongs to the folder, because a confined program can change the file's name and the copy's.
"""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from appswitch import formats
from appswitch.control import paths
from appswitch.control.errors import SwitchError
from appswitch.features.apps.sandbox.permissions import Permission
from appswitch.features.apps.sandbox.settings import SandboxSettings
from appswitch.linux import storage
from appswitch.model.options import host_ports
from appswitch.model.options.host_ports import HostPorts


class Confinement(NamedTuple):
    """The options that the user has given to `app up`, and the permissions of the files that the user has accepted."""

    sandbox: SandboxSettings
    egress_allow: Sequence[str] = ()  # entries, and each @FILE with its absolute path
    host_ports: HostPorts = ()
    accepted: frozenset[Permission] = frozenset()
    egress_report: bool = False
    egress_proxy: str = ""
    password_file: str = ""  # the absolute path of the proxy's password

    @property
    def run_options(self) -> list[str]:
        """The options that go to `run` as they are."""
        values = {"--egress-proxy": self.egress_proxy, "--egress-proxy-password-file": self.password_file}
        options = [f"{option}={value}" for option, value in values.items() if value]
        return [*options, "--egress-report"] if self.egress_report else options


class ConfinementStore:
    def __init__(self, environ: Mapping[str, str]) -> None:
        self._directory = Path(paths.user_state(environ), "sandboxes")

    def confined_folder(self, path: Path) -> Path | None:
        """Return the nearest confined folder at or above a real path. Raises SwitchError if that cannot be told."""
        for folder in (path, *path.parents):
            try:
                self._file(folder).lstat()
            except (FileNotFoundError, NotADirectoryError):
                continue
            except OSError as error:
                if os.path.isdir(self._directory):  # otherwise this user cannot have stored any
                    raise self._error("read", error) from None
            else:
                return folder
        return None

    def read(self, folder: Path) -> Confinement:
        """Return the confinement of a confined folder. Raises SwitchError if it is damaged or of a later version."""
        try:
            return _decode(json.loads(self._file(folder).read_bytes()), str(folder))
        except (OSError, ValueError, LookupError, TypeError, AttributeError):
            raise SwitchError(
                f"the sandbox of {folder} cannot be read from {self._file(folder)}, which is damaged or of a later "
                "version: remove that file, and run `appswitch app up --sandbox` with all its options"
            ) from None

    def write(self, confinement: Confinement) -> None:
        """Replace a folder's confinement. Raises SwitchError."""
        path = self._file(Path(confinement.sandbox.folder))
        try:
            file = storage.File(str(path), json.dumps(_encode(confinement), indent=2).encode(), 0o600)
            storage.write_all([file], suffix=f".{os.getpid()}")
        except OSError as error:
            raise self._error("store", error) from None

    def remove(self, folder: Path) -> None:
        """End a folder's confinement. Raises SwitchError."""
        try:
            storage.remove_durably(str(self._file(folder)))
        except OSError as error:
            raise self._error("remove", error) from None

    def _file(self, folder: Path) -> Path:
        return self._directory / f"{hashlib.sha256(os.fsencode(folder)).hexdigest()[:32]}.json"

    def _error(self, action: str, error: OSError) -> SwitchError:
        return SwitchError(
            f"cannot {action} the sandbox's settings in {self._directory} ({error.strerror}): fix that folder"
        )


def _encode(confinement: Confinement) -> dict[str, object]:
    return {
        "version": formats.SANDBOX_FILE,
        **confinement.sandbox._asdict(),
        "egress_allow": confinement.egress_allow,
        "host_ports": host_ports.show(confinement.host_ports),
        "accepted": sorted(confinement.accepted),
        "egress_report": confinement.egress_report,
        "egress_proxy": confinement.egress_proxy,
        "password_file": confinement.password_file,
    }


def _decode(document: Mapping[str, Any], folder: str) -> Confinement:
    if (document["version"], document["folder"]) != (formats.SANDBOX_FILE, folder):
        raise ValueError("it has another version or folder")
    egress_proxy, password_file = _strings([document["egress_proxy"], document["password_file"]])
    return Confinement(
        SandboxSettings(folder, *(_strings(document[field]) for field in SandboxSettings._fields[1:])),
        _strings(document["egress_allow"]),
        host_ports.parse([document["host_ports"]]),
        frozenset(Permission(*_strings(pair)) for pair in document["accepted"]),
        document["egress_report"] is True,
        egress_proxy,
        password_file,
    )


def _strings(value: object) -> tuple[str, ...]:
    if not isinstance(value, list) or not all(isinstance(item, str) for item in value):
        raise TypeError("it is not a list of strings")
    return tuple(value)
