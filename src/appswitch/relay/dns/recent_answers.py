"""Reuses the answer to a program's DNS query when the same program repeats it at the same server.

A client that resolves a name for each connection would otherwise wait for its container engine's resolver each time.
This module does no I/O.

It keeps a container's DNS answers for up to a second, and drops them when a program under AppSwitch starts,
changes or ends. It does not notice changes among containers under runc. If such a container is replaced or gets a
replica, a name that already resolved can therefore give its old addresses for another second. A name that did not exist
resolves immediately, because errors are never cached.

Nothing is cached for a container that has an allow list or uses the engine's network.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from appswitch.dns import message as dns
from appswitch.dns import upstream
from appswitch.model.address import is_loopback, pack, unpack
from appswitch.model.containers.container import DOCKER_DNS, Container
from appswitch.model.containers.engine_namespace import EngineNamespace

#: Seconds, counted from the query, for which a container's answer is reused.
CONTAINER_LIFETIME = 1.0
#: The limit on stored answers, so that they take about 4 MiB at most. A long answer over TCP counts as several.
MAX_ANSWERS = 2048
#: A server may order several addresses anew each time, to balance clients. So this many of its answers take turns.
SAMPLES = 16
#: The counters for a reused answer of the table, and for one of a server.
FROM_TABLE = ("dns_answered", "dns_reused")
FROM_SERVER = ("dns_cached",)

#: A program's id, the server that it has addressed, its query without the ID, and whether that came over TCP.
_Key = tuple[int, bytes | None, bytes, bool]


@dataclass(slots=True)
class StoredAnswers:
    """The answers to one query, without their IDs. They are reused once there are `needed` of them."""

    expires_at: float
    needed: int
    counters: tuple[str, ...]
    answers: list[bytes] = field(default_factory=list)


@dataclass(slots=True)
class AnswerStore:
    """The answers that were given while the service table and the programs stayed as they are."""

    _stored: dict[_Key, StoredAnswers] = field(default_factory=dict)
    _count: int = 0

    def __len__(self) -> int:
        return self._count

    def find(
        self, program: int, server: bytes | None, query: bytes, now: float, *, over_tcp: bool = False
    ) -> StoredAnswers | None:
        """Return the answers to a query, the next one first, if they may be reused now."""
        stored = self._stored.get((program, server, query[2:], over_tcp))
        if stored is None or stored.expires_at <= now or len(stored.answers) < stored.needed:
            return None
        return stored

    def get(
        self, program: int, server: bytes | None, query: bytes, now: float, *, over_tcp: bool = False
    ) -> tuple[bytes, tuple[str, ...]] | None:
        """Return the answer to a query and the counters that it increments, or None."""
        if (stored := self.find(program, server, query, now, over_tcp=over_tcp)) is None:
            return None
        stored.answers.append(answer := stored.answers.pop(0))
        return query[:2] + answer, stored.counters

    def put(
        self,
        program: int,
        server: bytes | None,
        query: bytes,
        answer: bytes,
        lifespan: tuple[float, float],
        counters: tuple[str, ...],
        needed: int = 1,
        *,
        over_tcp: bool = False,
    ) -> None:
        """Store an answer. `lifespan` has the time of its query, and the time at which it expires."""
        if len(query) > dns.CLASSIC_UDP_SIZE or (len(answer) > dns.EDNS_SIZE and not over_tcp):
            return
        if self._count >= MAX_ANSWERS:
            self._stored, self._count = {}, 0
        key, (asked_at, expires_at) = (program, server, query[2:], over_tcp), lifespan
        stored = self._stored.get(key)
        if stored is None or stored.expires_at <= asked_at:
            self._count -= sum(map(_weight, stored.answers)) if stored else 0
            stored = self._stored[key] = StoredAnswers(expires_at, needed, counters)
        if len(stored.answers) < stored.needed:
            stored.expires_at = min(stored.expires_at, expires_at)
            stored.answers.append(answer[2:])
            self._count += _weight(answer[2:])


def _weight(answer: bytes) -> int:
    return 1 + len(answer) // dns.EDNS_SIZE


class RecentAnswers:
    """Holds the current `AnswerStore`. `version` returns a value that changes whenever any answer may have changed."""

    def __init__(self, version: Callable[[], object]) -> None:
        self._read_version = version
        self._version: object = None
        #: A query's answer belongs in the store that was current before it was resolved, so a late one is discarded.
        self.store = AnswerStore()
        #: Is called whenever the answers are discarded, so that their copies can be too.
        self.on_clear: Callable[[], None] = lambda: None

    def refresh(self) -> bool:
        """Discard all answers if the version has changed, and return whether it has."""
        if (version := self._read_version()) == self._version:
            return False
        self._version = version
        self.clear()
        return True

    def clear(self) -> None:
        """Discard all answers. Call this after a change that the version does not show, such as a program's end."""
        self.store = AnswerStore()
        self.on_clear()


def may_reuse(
    container: Container, own: EngineNamespace | None, server: bytes | None, is_container: Callable[[bytes], bool]
) -> bool:
    """Return whether a container's answers from `server` may be reused. `own` is its network namespace's record.

    Each query must pass any firewall rules or NetworkPolicy, and the policy for a server that the container has chosen.
    A server in a container gets every query too, because it may have such rules itself.
    """
    if own is None or own.detour or container.is_own_upstream:
        return False
    if container.has_engine_names and server is not None and unpack(server) not in (*container.resolvers, DOCKER_DNS):
        return False
    others = (pack(each.partition("%")[0]) for each in container.resolvers if each != DOCKER_DNS)
    return not any(is_loopback(address) or is_container(address) for address in others)


def samples_needed(answer: bytes) -> int:
    """Return how many answers like this one to collect before they are reused, or 0 if it must not be reused.

    An error is never reused, so a name resolves as soon as it exists. Nor is a truncated answer, or a TTL of zero.
    """
    _, flags, _, count, *_ = dns.HEADER.unpack_from(answer)
    if dns.rcode(answer) != dns.NOERROR or flags & dns.TC:
        return 0
    try:
        question = dns.question(answer)
        types = [record.rtype for record in dns.records(answer, question.end, count)]
        if types and not upstream.read(answer).lifetime:
            return 0
    except dns.MalformedDns:
        return 0
    return SAMPLES if len(types) > len(set(types)) else 1
