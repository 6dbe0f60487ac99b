"""What `status`, `doctor` and the metrics report about the policy."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from appswitch.switch.policy import exchange
from appswitch.table.store import Table

_MAX_HOSTS = 3


def summary(table: Table) -> dict[str, Any]:
    """The `policy` key of `status`."""
    own = exchange.head_of(table)
    return {
        "id": own.current,
        "synced": not (table.own_name() and exchange.is_syncing(table)),
        "overruled": list(own.overruled),
        "error": own.failure and own.failure.text,
        "member_errors": {host: head.failure.text for host, head in exchange.heads(table).items() if head.failure},
    }


def problems(policy: Mapping[str, Any]) -> Iterator[str]:
    """One sentence for each problem in a `summary`. The remedy follows the last colon."""
    if not policy["synced"]:
        yield (
            "this host has not synced the policy with another member since it started, and carries no cluster traffic "
            "until then: start another member, or run `appswitch leave` if none is left"
        )
    if policy["error"]:
        yield f"this host {policy['error']}"
    for host, error in sorted(policy["member_errors"].items())[:_MAX_HOSTS]:
        yield f"host {host} {error}"
    for id_ in policy["overruled"]:
        yield conflict(id_, policy["id"])


def conflict(loser: str, winner: str) -> str:
    return (
        f"policy conflict, {loser} was overruled by {winner}, which was applied on a host that had not received it: "
        f"review `appswitch policy show {loser}`, then apply the policy that you want"
    )
