"""Answers to which each host gives its part."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from appswitch.control.errors import SwitchError
from appswitch.switch import other_hosts
from appswitch.switch.queries.view import Row, View
from appswitch.table.store import Table


def field(message: Row, key: str, kind: Any) -> Any:
    """A value of this type, or None. No number is negative. SwitchError."""
    value = message.get(key)
    if value is not None and (
        not isinstance(value, kind) or (isinstance(value, int | float) and not 0 <= value < 1e12)
    ):
        raise SwitchError(f"the request's {key} cannot be {str(value)[:80]!r}")
    return value


def gather(
    view: View, table: Table, request: Callable[[str], Row], own: Callable[[Row], Any], take: Callable[[str, Any], None]
) -> list[str]:
    """Give `take` the part of this host (""), and with `all_hosts` those of the others. Tells which are missing."""
    take("", own(request("")))
    hosts = other_hosts.names(table) if request("").get("all_hosts") else []
    found = other_hosts.ask(view.run_dir, view.asker, {host: request(host) | {"part": True} for host in hosts})
    for host, part in found["answers"].items():
        try:
            take(host, part)
        except (LookupError, TypeError, ValueError, OverflowError, OSError, SwitchError):
            found["problems"][host] = "its response is malformed"
    return [f"host {host} is omitted: {problem}" for host, problem in sorted(found["problems"].items())]
