"""Whose answer a container gets when both its engine's DNS server and the service table may know a name. Pure.

The engine's wins if it has the name. A and AAAA must come from the same source, or a client would mix the addresses of
two services. So a question for one of them is accompanied by a question for the other: its *sibling*.
"""

from __future__ import annotations

from dataclasses import dataclass

from appswitch.dns import message as m

#: Seconds that the engine has to answer. It passes unknown names on to servers that may be unreachable.
TIMEOUT = 1.0
_SIBLINGS = {m.A: m.AAAA, m.AAAA: m.A}


def sibling(query: bytes) -> bytes | None:
    """The same well-formed query for the other type of address; None if it is not for an address."""
    asked = m.parse_query(query)
    other = _SIBLINGS.get(asked.qtype)
    return None if other is None else query[: asked.end - 4] + other.to_bytes(2, "big") + query[asked.end - 2 :]


def has_records(answer: bytes | None) -> bool:
    """An empty answer does not count: top-level domains such as `store` and `app` have one."""
    if answer is None:
        return False
    _, flags, _, records, *_ = m.HEADER.unpack_from(answer)
    return bool(flags & 15 == m.NOERROR and (records or flags & m.TC))


@dataclass(slots=True)
class Answers:
    """What has been heard for one query. `sibling` is None while it is awaited, if `has_sibling`."""

    table: bytes
    has_sibling: bool
    engine: bytes | None = None
    sibling: bytes | None = None
    timed_out: bool = False

    def choose(self) -> bytes | None:
        """The answer for the client; None if it must wait."""
        if has_records(self.engine) or has_records(self.sibling):
            return self.engine
        complete = self.engine is not None and (self.sibling is not None or not self.has_sibling)
        return self.table if complete or self.timed_out else None
