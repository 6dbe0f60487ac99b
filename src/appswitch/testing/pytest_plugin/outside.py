"""Decides what a test may reach outside of its network, from the ini options and its markers, and enforces that."""

import hashlib
import mmap
from collections.abc import Iterable, Sequence
from typing import NamedTuple

import pytest

from appswitch.control.errors import SwitchError
from appswitch.control.requests import ListPrograms, SetOutsideAccess
from appswitch.launch import allow_list_file
from appswitch.model.options import allow_list, host_ports
from appswitch.testing.manager_client import ENCLOSING_DIRECTORY, ManagerClient
from appswitch.testing.options import DEFAULT_NAME, RunOptions
from appswitch.testing.pytest_plugin import settings

#: The key in a worker's `workerinput` for the ports at which it may reach xdist's main process.
MAIN_PORTS_KEY = "appswitch_main_ports"

_MARKER_USAGE = '@pytest.mark.appswitch takes only allow=["example.com:443"] and host_ports=[5432]'


class OutsideAccess(NamedTuple):
    """The entries of an allow list, which may be @FILE, and host ports."""

    allow: tuple[str, ...]
    host_ports: tuple[str, ...]

    def options(self) -> RunOptions:
        return {"egress": "allow", "egress_allow": self.allow or allow_list.NONE, "host_port": self.host_ports}

    def describe(self) -> str:
        allowed = [*self.allow, *(f"host port {port}" for port in self.host_ports)]
        return f"private network, outside access: {', '.join(allowed) or 'none'}"

    def digest(self) -> bytes:
        return hashlib.sha256(repr(self).encode()).digest()

    def check(self) -> None:
        """Raise ValueError if an entry or a port is invalid."""
        allow_list_file.expand(self.allow or [allow_list.NONE])
        host_ports.parse(self.host_ports)


def is_inside() -> bool:
    """Return whether this process runs under the switch of --appswitch."""
    return ENCLOSING_DIRECTORY is not None


def access(config: pytest.Config, item: pytest.Item | None = None) -> OutsideAccess:
    """Return what all tests may reach, and what the markers of `item` add. Raises UsageError if that is invalid."""
    allow = settings.words_of(config, "appswitch_allow")
    ports = settings.words_of(config, "appswitch_host_ports")
    ports += getattr(config, "workerinput", {}).get(MAIN_PORTS_KEY, ())
    markers = list(item.iter_markers("appswitch")) if item is not None else []
    for marker in markers:
        if marker.args or marker.kwargs.keys() - {"allow", "host_ports"}:
            raise pytest.UsageError(_MARKER_USAGE)
        allow += _words(marker.kwargs.get("allow", ()))
        ports += _words(marker.kwargs.get("host_ports", ()))
    entries = (f"@{config.rootpath / entry[1:]}" if entry.startswith("@") else entry for entry in allow)
    result = OutsideAccess(tuple(entries), tuple(ports))
    if item is None or markers:
        try:
            result.check()
        except ValueError as error:
            source = "the marker appswitch" if markers else "the option appswitch_allow or appswitch_host_ports"
            raise pytest.UsageError(f"{source} {error}") from None
    return result


def _words(value: object) -> Sequence[str]:
    return [str(item) for item in value] if isinstance(value, Iterable) and not isinstance(value, str) else [str(value)]


def program_defaults(config: pytest.Config, item: pytest.Item | None = None) -> RunOptions:
    """Return the options that give a fixture's programs the same access as the test."""
    return access(config, item).options() if is_inside() and config.getoption("appswitch") else {}


class MarkerEnforcer:
    """Changes the access of the tests' own process before a test whose markers differ from the last one's."""

    def __init__(self, config: pytest.Config) -> None:
        assert ENCLOSING_DIRECTORY is not None
        self._manager = ManagerClient(ENCLOSING_DIRECTORY)
        digest = access(config).digest()
        # This is shared memory, because plugins such as pytest-forked set a test up in a child process.
        self._enforced = mmap.mmap(-1, len(digest))
        self._enforced[:] = digest
        self._program = 0

    @pytest.hookimpl(tryfirst=True)  # before any fixture
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        try:
            if (wanted := access(item.config, item)).digest() != self._enforced[:]:
                self._enforce(wanted)
        except (pytest.UsageError, SwitchError) as error:
            raise pytest.fail.Exception(str(error), pytrace=False) from None

    def _enforce(self, wanted: OutsideAccess) -> None:
        self._enforced[:] = bytes(len(self._enforced))  # if this fails, the next test tries again
        if not self._program:  # the tests' process was the first program
            rows = self._manager.request(ListPrograms())
            self._program = min(row["id"] for row in rows if row["name"] == DEFAULT_NAME)
        entries = allow_list_file.expand(wanted.allow or [allow_list.NONE])
        self._manager.request(
            SetOutsideAccess(target=str(self._program), entries=[entries], host_ports=wanted.host_ports)
        )
        self._enforced[:] = wanted.digest()
