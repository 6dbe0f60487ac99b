"""Answers to which each host gives its part."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from appswitch.control.errors import SwitchError
from appswitch.control.requests import ClusterQuery
from appswitch.switch import other_hosts
from appswitch.switch.queries.view import View
from appswitch.table.store import Table

Q = TypeVar("Q", bound=ClusterQuery)


def gather(
    view: View, table: Table, request: Callable[[str], Q], own: Callable[[Q], Any], take: Callable[[str, Any], None]
) -> list[str]:
    """Give `take` the part of this host (""), and with `all_hosts` those of the others. Tells which are missing."""
    take("", own(request("")))
    hosts = other_hosts.names(table) if request("").all_hosts else []
    messages = {host: (request(host) | ClusterQuery(part=True)).message() for host in hosts}
    found = other_hosts.ask(view.run_dir, view.asker, messages)
    for host, part in found["answers"].items():
        try:
            take(host, part)
        except (LookupError, TypeError, ValueError, OverflowError, OSError, SwitchError):
            found["problems"][host] = "its response is malformed"
    return [f"host {host} is omitted: {problem}" for host, problem in sorted(found["problems"].items())]
