"""Reads the names that the host's /etc/hosts gives to outside addresses. Programs resolve those without a query."""

import os
from contextlib import suppress

from appswitch.model import domains
from appswitch.model.address import pack

PATH = "/etc/hosts"
#: Block lists have up to a million such lines, and no name grants these addresses.
_SKIPPED = ("0.0.0.0", "127.", "#")

FileVersion = tuple[int, ...]


class HostsFile:
    """A hosts(5) file that is reread when it changes."""

    def __init__(self, path: str = PATH) -> None:
        self._path = path
        self._version: FileVersion = ()
        self._names: dict[bytes, list[str]] = {}

    def version(self) -> FileVersion:
        """Return a value that changes with the file."""
        try:
            status = os.stat(self._path)
        except OSError:
            return ()
        return status.st_ino, status.st_ctime_ns, status.st_size

    def names(self, address: bytes) -> list[str]:
        """Return the normalized names of an address."""
        return self._current().get(address, [])

    def addresses(self) -> list[bytes]:
        return list(self._current())

    def addresses_of(self, name: str) -> list[bytes]:
        """Return the outside addresses of a normalized name."""
        return [address for address, names in self._current().items() if name in names]

    def _current(self) -> dict[bytes, list[str]]:
        if (version := self.version()) != self._version:
            self._names = {}
            with suppress(FileNotFoundError, PermissionError), open(self._path, errors="replace") as file:
                for line in file:
                    if not line.startswith(_SKIPPED):
                        self._add(line.partition("#")[0].lower().split())
            self._version = version
        return self._names

    def _add(self, fields: list[str]) -> None:
        if names := [name for field in fields[1:] if domains.is_name(name := field.removesuffix("."))]:
            with suppress(ValueError):
                self._names.setdefault(pack(fields[0]), []).extend(names)


def addresses_of(name: str, path: str = PATH) -> list[bytes]:
    """Return the addresses that the file gives to a normalized name, including those of loopback."""
    found = []
    with suppress(OSError), open(path, errors="replace") as file:
        for fields in (line.partition("#")[0].split() for line in map(str.lower, file) if name in line):
            if name in (field.removesuffix(".") for field in fields[1:]):
                with suppress(ValueError):
                    found.append(pack(fields[0]))
    return found
