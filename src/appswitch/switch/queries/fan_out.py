"""Runs a query on this host and on the other hosts of the cluster. `flows`, `events` and `top` use it."""

from collections.abc import Callable
from typing import Any

from appswitch.cluster.router import other_hosts
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ClusterQuery
from appswitch.switch.queries.view import View
from appswitch.table.store import Table


def gather[Q: ClusterQuery](
    view: View,
    table: Table,
    query_for: Callable[[str], Q],
    run_local: Callable[[Q], Any],
    on_result: Callable[[str, Any], None],
) -> list[str]:
    """Call `on_result` with the name and result of this host (""), and of the others if the query has `all_hosts`.

    `query_for` builds the query for a host, and `run_local` answers it here. Return a warning for each omitted host.
    """
    on_result("", run_local(query_for("")))
    hosts = other_hosts.names(table) if query_for("").all_hosts else []
    messages = {host: (query_for(host) | ClusterQuery(part=True)).message() for host in hosts}  # part: answer locally
    replies = other_hosts.ask(view.run_dir, view.caller_uid, messages)
    for host, result in replies["answers"].items():
        try:
            on_result(host, result)
        except LookupError, TypeError, ValueError, OverflowError, OSError, SwitchError:
            replies["problems"][host] = "its response is malformed"
    return [f"host {host} is omitted: {problem}" for host, problem in sorted(replies["problems"].items())]
