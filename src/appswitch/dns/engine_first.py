"""Chooses a container's answer when both its engine's DNS server (e.g. Docker's) and the service table may know a name.

The engine's answer wins if it has the name. A and AAAA must come from the same source, or a client would mix the
addresses of two services. So for a query of one type, the engine is also asked for the other: the *sibling*.
"""

from __future__ import annotations

from dataclasses import dataclass

from appswitch.dns import message as dns

#: Seconds that the engine has to answer. It forwards unknown names to servers that may be unreachable.
TIMEOUT = 1.0
_SIBLINGS = {dns.A: dns.AAAA, dns.AAAA: dns.A}


def sibling(query: bytes) -> bytes | None:
    """Return a well-formed query with A and AAAA swapped, or None if it asks for neither."""
    parsed = dns.parse_query(query)
    other = _SIBLINGS.get(parsed.qtype)
    return None if other is None else query[: parsed.end - 4] + other.to_bytes(2, "big") + query[parsed.end - 2 :]


def has_records(answer: bytes | None) -> bool:
    """Return whether an answer has data. Existence is not enough: top-level domains such as `store` and `app` exist."""
    if answer is None:
        return False
    _, flags, _, records, *_ = dns.HEADER.unpack_from(answer)
    return bool(dns.rcode(answer) == dns.NOERROR and (records or flags & dns.TC))


@dataclass(slots=True)
class CandidateAnswers:
    """The answers received so far for one query. `engine` and `sibling` are None until they arrive."""

    table: bytes
    has_sibling: bool
    engine: bytes | None = None
    sibling: bytes | None = None
    timed_out: bool = False

    def choose(self) -> bytes | None:
        """Return the answer for the client, or None if it must wait."""
        if has_records(self.engine) or has_records(self.sibling):
            return self.engine
        complete = self.engine is not None and (self.sibling is not None or not self.has_sibling)
        return self.table if complete or self.timed_out else None
