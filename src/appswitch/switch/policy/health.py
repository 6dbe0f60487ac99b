"""Summarizes the state of the access policy and describes its problems, for `status`, `doctor` and the metrics."""

from collections.abc import Iterator, Mapping
from typing import Any

from appswitch.cluster import policy_heads
from appswitch.model.policy import restrictions
from appswitch.switch import enforcement
from appswitch.table.store import Table
from appswitch.util.text.names import describe_each

_MAX_HOSTS_LISTED = 3


def summary(table: Table) -> dict[str, Any]:
    """Return the value of the `policy` key of `status`."""
    own_head, active_owners = policy_heads.head_of(table), table.policy.owners()
    return {
        "id": own_head.current,
        "synced": not (table.own_name() and policy_heads.is_syncing(table)),
        "overruled": list(own_head.overruled),
        "error": own_head.failure and own_head.failure.text,
        "member_errors": {host: head.failure.text for host, head in policy_heads.heads(table).items() if head.failure},
        "gateway_refusal": active_owners.gateway_refusal(table.policy.host()),
    }


def problems(policy: Mapping[str, Any], *, is_gateway: bool = False) -> Iterator[str]:
    """Yield a message for each problem in `policy`, a result of `summary`. The remedy follows the last colon."""
    if not policy["synced"]:
        yield (
            "this host has not synced the policy with another member since it started, and carries no cluster traffic "
            "until then: start another member, or run `appswitch leave` if none is left"
        )
    if policy["error"]:
        yield f"this host {policy['error']}"
    yield from describe_each(policy["member_errors"])[:_MAX_HOSTS_LISTED]
    for id_ in policy["overruled"]:
        yield conflict(id_, policy["id"])
    if is_gateway and (refusal := policy.get("gateway_refusal")):
        yield refused_gateway(refusal)


def unenforced(table: Table, confinement_gap: str) -> list[str]:
    """Return a warning if the policy denies anything, although this host confines no hostile program."""
    policy = table.policy.access().policy if confinement_gap else None
    if policy is None or not restrictions.denies_anything(policy.default, policy.rules):
        return []
    cause = enforcement.describe(confinement_gap)
    return [f"the policy does not hold against hostile programs on this host, because {cause}: {enforcement.REMEDY}"]


def refused_gateway(refusal: str) -> str:
    """Return the message for a gateway that the policy's [[owner]] entries do not permit."""
    return (
        f"this gateway is not used, because {refusal}: add the host to an [[owner]] with gateway = true, or start "
        "its switch without the gateway options"
    )


def conflict(loser: str, winner: str) -> str:
    """Return the message for a version that lost against one applied concurrently on another host."""
    return (
        f"policy conflict, {loser} was overruled by {winner}, which was applied on a host that had not received it: "
        f"review `appswitch policy show {loser}`, then apply the policy that you want"
    )
