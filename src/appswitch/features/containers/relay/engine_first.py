"""Chooses a container's answer when both its engine's DNS server (e.g. Docker's) and the service table may know a name.

The engine's answer wins if it has the name. All types must come from the same source, or a client would mix the
records of two services. So the engine is also asked for an address type other than the client's: the *sibling*.
The table waits for both answers, however slow, because a name must not change its meaning with the server's speed.

The table answers without the engine for names below `appswitch`, reverse names of virtual IPs, and the container's
waits and aliases. It also does for a service on a shared network that has `appswitch.*` keys or also runs on another
host, so that balancing and health checks apply; pods and the default bridge are exempt from that. For any other name,
the table answers if the engine has no records, or never answers.
"""

from __future__ import annotations

from dataclasses import dataclass

from appswitch.dns import message as dns


def sibling(query: bytes) -> bytes:
    """Return a well-formed query with another type: AAAA in place of A, and A in place of any other."""
    parsed = dns.parse_query(query)
    other = dns.AAAA if parsed.qtype == dns.A else dns.A
    return query[: parsed.end - 4] + other.to_bytes(2, "big") + query[parsed.end - 2 :]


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
    engine: bytes | None = None
    sibling: bytes | None = None

    def choose(self) -> bytes | None:
        """Return the answer for the client, or None if it must wait."""
        if has_records(self.engine) or has_records(self.sibling):
            return self.engine
        complete = self.engine is not None and self.sibling is not None
        return self.table if complete else None
