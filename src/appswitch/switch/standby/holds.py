"""Carries the *holds* (`model.holds`) over to the next switch, for the programs that it adopts.

The document has two lists of holds, each packed and in hex. `held` has those that were in force. `running` has one for
each name that was in use, because its program may end while no switch runs.
"""

import time
from collections.abc import Iterable
from typing import Any

from appswitch.model import holds
from appswitch.model.holds import Hold
from appswitch.table.codec import pack, unpack
from appswitch.table.store import Table

#: The document's key in a snapshot.
KEY = "holds"


def capture(table: Table) -> dict[str, Any]:
    running = []
    if (rules := table.holds.rules()) is not None:
        for vip, claims in table.claims_of_host("").items():
            hostnames = {each.hostname: each.hostname_address for each in table.instances.at(vip)}
            running += [rules.hold(claim, 0.0, hostnames.get(claim.name or "", b"")) for claim in claims]
    return {"held": _encode(table.holds.all()), "running": _encode(filter(None, running))}


def restore(document: dict[str, Any], table: Table) -> None:
    """Write a document into a table that has the adopted programs. Raises OSError."""
    if (rules := table.holds.rules()) is None:
        return
    now = time.monotonic()
    earlier = [hold for hold in _decode(document["held"]) if hold.until > now]
    earlier += [hold._replace(until=now + holds.HOLD_TIME) for hold in _decode(document["running"])]
    revised = (rules._replace(is_secure=rules.is_secure and hold.is_secure).revised(hold) for hold in earlier)
    table.holds.add(list(filter(None, revised)))


def _encode(held: Iterable[Hold]) -> str:
    return pack([hold.row() for hold in held]).hex()


def _decode(text: str) -> list[Hold]:
    return list(map(Hold.of, unpack(bytes.fromhex(text))))
