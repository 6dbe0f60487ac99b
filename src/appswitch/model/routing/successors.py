"""Decides which listeners get the connections of a closed one, as when a server reloads with SO_REUSEPORT.

Clients learn of a close late, so they still choose the closed listener for a while. Its *successors* are the other
listeners of this host for the same name, virtual IP and port. A `row` is a listener's entry in the service table.

For up to 10 s, other hosts' connections go to a successor, if the policy allows them. Clients that were waiting for
room in the old queue go there too, however long that takes.
"""

from collections.abc import Sequence

from appswitch.model.address import is_loopback, is_v4
from appswitch.model.policy.party import outsider
from appswitch.model.routing import balance
from appswitch.model.routing.resolve import may_deliver
from appswitch.model.service import Service


def successors(closed: Service, rows: Sequence[Service]) -> list[Service]:
    """Return the successors among the `rows` of all hosts at that IP and port: the most specific and newest first."""
    others = balance.usable([row for row in rows if row.remote or row.instance != closed.instance])
    local = (row for row in others if not row.remote and row.name == closed.name and _overlaps(row, closed))
    return sorted(local, key=lambda row: (row.specificity, row.since), reverse=True)


def _overlaps(row: Service, closed: Service) -> bool:
    """Return whether `row` serves an address family of the closed listener, and is as public."""
    shares_family = any(row.accepts_family(v4=v4) and closed.accepts_family(v4=v4) for v4 in (True, False))
    return shares_family and (closed.own_only or not row.own_only)


def takes_addresses(row: Service, closed: Service, client: bytes, server: bytes, *, outside: bool) -> bool:
    """Return whether a connection between these addresses, which the closed listener took, can arrive at `row` too."""
    is_bound_alike = (row.bound, row.dual, row.alone) == (closed.bound, closed.dual, closed.alone)
    if is_bound_alike and (row.program == closed.program or is_loopback(server)):
        return True
    if outside and not row.accepts_family(v4=is_v4(client)):
        return False
    return may_deliver(row, client, server, closed.port, outsider(client) if outside else None)
