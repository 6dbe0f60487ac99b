"""What `status`, `doctor` and the metrics report about the policy."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from appswitch.switch.policy import exchange, owners
from appswitch.table.store import Table

_MAX_HOSTS = 3


def summary(table: Table) -> dict[str, Any]:
    """The `policy` key of `status`."""
    own, in_force = exchange.head_of(table), table.policy.owners()
    return {
        "id": own.current,
        "synced": not (table.own_name() and exchange.is_syncing(table)),
        "overruled": list(own.overruled),
        "error": own.failure and own.failure.text,
        "member_errors": {host: head.failure.text for host, head in exchange.heads(table).items() if head.failure},
        "without_owners": owners.too_old(table) if in_force else [],
        "gateway_refusal": in_force.gateway_refusal(table.policy.host()),
    }


def problems(policy: Mapping[str, Any], *, is_gateway: bool = False) -> Iterator[str]:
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
    if hosts := policy.get("without_owners"):
        yield (
            f"these members are too old to enforce the policy's owners ({owners.listed(hosts)}): "
            "run `appswitch up --upgrade` there"
        )
    if is_gateway and (refusal := policy.get("gateway_refusal")):
        yield refused_gateway(refusal)


def refused_gateway(refusal: str) -> str:
    return (
        f"this gateway is not used, because {refusal}: add the host to an [[owner]] with gateway = true, or start "
        "its switch without the gateway options"
    )


def conflict(loser: str, winner: str) -> str:
    return (
        f"policy conflict, {loser} was overruled by {winner}, which was applied on a host that had not received it: "
        f"review `appswitch policy show {loser}`, then apply the policy that you want"
    )
