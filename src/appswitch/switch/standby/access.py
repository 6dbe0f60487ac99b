"""Carries over to the next switch what it needs to judge the connections of adopted programs.

That is the ID of the policy that they ran under, so that no `--cut` is repeated, and their *grants*: the addresses that
they got for outside names. The document has these keys:

    policy       the ID, or "" without a policy
    grants       [program, address in hex, name] for each grant, the least recently used first
    evicted      the programs that have lost grants
"""

from typing import Any

from appswitch.cluster import policy_heads
from appswitch.table.outside import grants
from appswitch.table.outside.grant_writer import GrantWriter
from appswitch.table.store import Table

#: The document's key in a snapshot.
KEY = "access"


def capture(table: Table) -> dict[str, Any]:
    """Return the document. Raises OSError if the grants cannot be read."""
    if (policy := table.policy.adopted_from()) is None:
        policy = policy_heads.head_of(table).current or ""  # a version is announced only after its cut
    if not grants.exist(table.directory):
        return {"policy": policy, "grants": [], "evicted": []}
    return {
        "policy": policy,
        "grants": [(program, address.hex(), name) for program, address, name in table.grants.all()],
        "evicted": list(filter(table.grants.has_evicted, table.grantees())),
    }


def restore(document: dict[str, Any] | None, table: Table) -> None:
    """Write a document into a table that has the programs, before the relay serves any. Raises OSError."""
    grantees = table.grantees()
    if document is None:  # a cut then reports a connection that a lost name may allow, and leaves it open
        GrantWriter(table.grants).restore([], evicted=grantees)
        return
    table.policy.set_adopted_from(document["policy"])
    kept = [
        (program, bytes.fromhex(address), name) for program, address, name in document["grants"] if program in grantees
    ]
    evicted = grantees.intersection(document["evicted"])
    if kept or evicted:
        GrantWriter(table.grants).restore(kept, evicted)
