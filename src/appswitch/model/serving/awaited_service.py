"""Decides for `appswitch wait` whether a service is up, and explains why not, from the rows of `services` and `ps`."""

from collections.abc import Mapping, Sequence
from ipaddress import ip_address
from typing import Any, NamedTuple

from appswitch.linux.sockets.sockopt import FIRST_EPHEMERAL_PORT
from appswitch.model.apps import app_tags
from appswitch.model.identity import Refusal, check_name
from appswitch.model.states import HEALTHY
from appswitch.util.text.number import whole
from appswitch.util.text.similar import similar_names

_Rows = Sequence[Mapping[str, Any]]
_PORTS_LISTED = 8


class AwaitedService(NamedTuple):
    """A name, hostname, part or virtual IP, with a port or 0 for any. `text` is what the user wrote."""

    text: str
    name: str
    port: int

    def is_up(self, instances: _Rows) -> bool:
        return any(self._is_reachable(row) and row["state"] in HEALTHY for row in self._at_port(instances))

    def reason(self, instances: _Rows, programs: _Rows) -> str:
        """Explain why the service is not up, and what to do."""
        at_port = self._at_port(instances)
        if reachable := [row for row in at_port if self._is_reachable(row)]:
            state, detail = reachable[0]["state"], reachable[0].get("state_reason")
            return f"its state is {state}{f' ({detail})' if detail else ''}; see `appswitch inspect {self.name}`"
        if at_port:
            return f"it listens only on {at_port[0]['bound']}, which is private to it; have it listen on 0.0.0.0"
        if ports := sorted({row["port"] for row in self._own(instances) if _is_server(row)}):
            return f"{listens_on(ports)}, but not on {self.port}"
        if self._own(programs):
            return "it runs, but does not listen; see its output"
        names = {name for row in (*instances, *programs) for name in _names_of(row) if name}
        similar = similar_names(self.name, sorted(names))
        advice = f"did you mean {similar[0]!r}?" if similar else "it may have exited, see `appswitch events`"
        return f"nothing of that name listens, or runs on this host; {advice}"

    def _own(self, rows: _Rows) -> _Rows:
        return [row for row in rows if self.name in (*_names_of(row), row["vip"], app_tags.row_label(row))]

    def _at_port(self, instances: _Rows) -> _Rows:
        return [row for row in self._own(instances) if (row["port"] == self.port if self.port else _is_server(row))]

    def _is_reachable(self, row: Mapping[str, Any]) -> bool:
        return bool(row.get("part")) or not ip_address(row["bound"]).is_loopback


def listens_on(ports: Sequence[int]) -> str:
    """Return a clause that names the first few ports of a service."""
    more = f" and {len(ports) - _PORTS_LISTED} more" if len(ports) > _PORTS_LISTED else ""
    return f"it listens on {', '.join(map(str, ports[:_PORTS_LISTED]))}{more}"


def _names_of(row: Mapping[str, Any]) -> tuple[str | None, str | None]:
    """Return a program's name and its hostname."""
    return row["name"], row.get("hostname")


def _is_server(row: Mapping[str, Any]) -> bool:
    """Return whether an instance serves clients. A UDP client has a port too."""
    return bool(row["protocol"] == "tcp" or row["port"] < FIRST_EPHEMERAL_PORT)


def parse(text: str) -> AwaitedService:
    """Parse NAME[:PORT], where an IPv6 address with a port is in brackets. Raises ValueError with a full message."""
    host, colon, digits = text.rpartition(":")
    if not colon or text.endswith("]") or (":" in host and not host.endswith("]")):
        host, port = text, 0
    elif not (port := whole(digits, 1, 65535) or 0):
        raise ValueError(f"wait takes NAME or NAME:PORT with a port from 1 to 65535, not {text[:80]!r}")
    try:
        name = str(ip_address(host.removeprefix("[").removesuffix("]")))
    except ValueError:
        name = _normalized(host)
    return AwaitedService(text, name, port)


def _normalized(host: str) -> str:
    name, slash, part = host.lower().partition("/")
    try:
        return check_name(name) + slash + part
    except Refusal as refusal:
        raise ValueError(str(refusal)) from None
