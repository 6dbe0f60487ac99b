"""Decides which upstream DNS server is asked when, and which clients get its answer. No I/O: events in, effects out.

An inquiry is one question in flight. It goes to the servers in turn, each as often as the host's resolv.conf says
(`attempts`), all within the `timeout` of one server. A client sees only one server, and thus learns of a failure before
it gives up. Earlier attempts stay open while later ones are made, and the first answer wins. Clients that ask the same
question at the same time share one inquiry, so that a forger has only one id to guess (RFC 5452, 5).
"""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from appswitch.dns import message as dns
from appswitch.dns import upstream
from appswitch.dns.resolv_conf import ResolvConf, Server
from appswitch.dns.upstream import Cache
from appswitch.limits.bounded_dict import BoundedDict
from appswitch.linux.events.timers import Timers

MAX_WAITING = 1024  # waiting clients in total
MAX_PER_OWNER = 256  # waiting clients of one owner, so that one program's flood cannot starve the others
SILENT_PENALTY = 30.0  # seconds for which a server that did not answer is asked last
TIMEOUT_FRACTION = 0.9  # of the client's `timeout`, after which it gets a failure

_RETRY_RCODES = (dns.FORMERR, dns.SERVFAIL, dns.NOTIMP, dns.REFUSED)


class Overloaded(bytes):
    """The SERVFAIL for a query that no server was asked, because too many are waiting."""


@dataclass(frozen=True, slots=True)
class Send:
    """Send `wire` to `server` from a new socket. Pass responses to `on_response` with this attempt's number."""

    attempt: int
    server: Server
    wire: bytes
    over_tcp: bool


@dataclass(frozen=True, slots=True)
class Abandon:
    """Close the attempt's socket."""

    attempt: int


@dataclass(frozen=True, slots=True)
class Deliver:
    """Give `message` to `client` as its answer, and increment the named `counter`, if any."""

    client: Any
    message: bytes
    counter: str | None = None


Effect = Send | Abandon | Deliver


@dataclass(frozen=True, slots=True)
class _Client:
    """A waiting client. `raw` is its query's bytes, and `client` is the caller's handle, as in `Deliver`."""

    owner: Hashable
    client: Any
    query: dns.Query
    raw: bytes


@dataclass(eq=False, slots=True)
class _Inquiry:
    """One question in flight. `servers_left` lists the remaining attempts in order, `retry_interval` seconds apart."""

    key: Hashable
    over_tcp: bool  # its clients take answers of any size, so a truncated one is fetched again over TCP
    query: dns.Query
    raw: bytes
    servers_left: list[Server]
    retry_interval: float
    timeout: float
    deadline: float
    max_deadline: float
    start_over_tcp: bool  # resolv.conf has `use-vc`
    clients: list[_Client] = field(default_factory=list)
    pending: dict[int, _Attempt] = field(default_factory=dict)
    fallback: upstream.UpstreamAnswer | None = None  # an error response, in case no other server does better
    timer: int = 0


@dataclass(frozen=True, slots=True)
class _Attempt:
    inquiry: _Inquiry
    server: Server
    wire: bytes
    over_tcp: bool
    sent_at: float


class Inquiries:
    """The questions in flight. Each client gets exactly one answer: SERVFAIL if no server answers or too many wait.

    `on_timeout` receives the effects of a timer. `random_id` returns an unpredictable 16-bit number. `limit` bounds the
    waiting clients, and `share` those of one owner, such as a program.
    """

    def __init__(
        self,
        timers: Timers,
        on_timeout: Callable[[list[Effect]], None],
        random_id: Callable[[], int],
        cache: Cache | None = None,
        limit: int = MAX_WAITING,
        share: int = MAX_PER_OWNER,
    ) -> None:
        self.cache = Cache() if cache is None else cache
        self._random_id, self._limit, self._share = random_id, limit, share
        self._open: dict[Hashable, _Inquiry] = {}
        self._attempts: dict[int, _Attempt] = {}
        self._owners: Counter[Hashable] = Counter()
        self._waiting = 0
        # This is bounded, because a container may address any number of servers.
        self._silent_until = BoundedDict[Server, float](MAX_WAITING, evict_all=True)
        self._timers, self._on_timeout = timers, on_timeout
        self._numbers = itertools.count()
        self._started_count = 0

    def __len__(self) -> int:
        return self._waiting

    def ask(
        self, raw: bytes, owner: Hashable, client: Any, over_tcp: bool, conf: ResolvConf, now: float
    ) -> list[Effect]:
        """Handle a client's well-formed query. `over_tcp` means that the client accepts an answer of any size."""
        query = dns.parse_query(raw)
        if conf.any_size:
            query = replace(query, max_size=dns.MAX_SIZE)
        key = upstream.key_of(query, raw)
        if (cached := self.cache.get(key, now)) is not None:
            answer, age = cached
            return [Deliver(client, answer.for_client(query, raw, over_tcp, age), "dns_cached")]
        if self._waiting >= self._limit or self._owners[owner] >= self._share:
            return [Deliver(client, Overloaded(dns.error(raw, dns.SERVFAIL)), "dns_failed")]
        self._owners[owner] += 1
        self._waiting += 1
        if (inquiry := self._open.get((key, over_tcp, conf.servers))) is None:
            inquiry = self._start_inquiry(query, raw, (key, over_tcp, conf.servers), over_tcp, conf, now)
            inquiry.clients.append(_Client(owner, client, query, raw))
            return self._ask_next(inquiry, now)
        inquiry.clients.append(_Client(owner, client, query, raw))
        return []

    def on_response(self, attempt: int, message: bytes, now: float) -> list[Effect]:
        """Handle a message on an attempt's socket. Over UDP, it may be forged."""
        if (sent := self._attempts.get(attempt)) is None:
            return []
        if not dns.answers_query(message, sent.wire):
            return self.failed(attempt, now) if sent.over_tcp else []
        try:
            answer = upstream.read(message)
        except dns.MalformedDns:
            return self.failed(attempt, now)
        inquiry = sent.inquiry
        self._silent_until.pop(sent.server, None)
        if answer.truncated and sent.over_tcp:
            return self.failed(attempt, now)
        if answer.truncated and inquiry.over_tcp:
            effects = self._abandon(attempt)
            inquiry.deadline = min(now + inquiry.timeout, inquiry.max_deadline)
            return effects + self._send(inquiry, sent.server, over_tcp=True, now=now)
        if answer.rcode in _RETRY_RCODES:
            # Like the C library, try another server, which may be able to answer.
            inquiry.fallback = inquiry.fallback or answer
            return self.failed(attempt, now)
        return self._finish(inquiry, answer, now, sent.server)

    def failed(self, attempt: int, now: float) -> list[Effect]:
        """End an attempt that got no socket, was refused or lost its connection. Skip its server from now on."""
        if (sent := self._attempts.get(attempt)) is None:
            return []
        inquiry = sent.inquiry
        effects = self._abandon(attempt)
        inquiry.servers_left = [server for server in inquiry.servers_left if server != sent.server]
        if inquiry.servers_left:
            return effects + self._ask_next(inquiry, now)
        return effects if inquiry.pending else effects + self._finish(inquiry, None, now)

    def close(self) -> list[Effect]:
        """Drop all queries without an answer."""
        return [effect for owner in list(self._owners) for effect in self.forget(owner)]

    def forget(self, owner: Hashable) -> list[Effect]:
        effects: list[Effect] = []
        if not (waiting := self._owners.pop(owner, 0)):
            return effects
        self._waiting -= waiting
        for inquiry in list(self._open.values()):
            inquiry.clients = [client for client in inquiry.clients if client.owner != owner]
            if not inquiry.clients:
                effects += self._end(inquiry)
        return effects

    def _start_inquiry(
        self, query: dns.Query, raw: bytes, key: Hashable, over_tcp: bool, conf: ResolvConf, now: float
    ) -> _Inquiry:
        servers_left = self._order(conf, now) * conf.attempts
        self._started_count += 1
        timeout = conf.timeout * TIMEOUT_FRACTION
        inquiry = self._open[key] = _Inquiry(
            key,
            over_tcp,
            query,
            raw,
            servers_left,
            retry_interval=timeout / (len(servers_left) + 1),
            timeout=timeout,
            deadline=now + timeout,
            max_deadline=now + 2 * timeout,  # one timeout for UDP and one for TCP, however many servers truncate
            start_over_tcp=conf.over_tcp,
        )
        return inquiry

    def _order(self, conf: ResolvConf, now: float) -> list[Server]:
        servers = list(dict.fromkeys(conf.servers))
        if conf.rotate:
            first = self._started_count % len(servers)
            servers = servers[first:] + servers[:first]
        # The sort is stable, so responsive servers keep their configured order.
        return sorted(servers, key=lambda server: self._silent_until.get(server, 0.0) > now)

    def _ask_next(self, inquiry: _Inquiry, now: float) -> list[Effect]:
        return self._send(inquiry, inquiry.servers_left.pop(0), inquiry.start_over_tcp, now)

    def _send(self, inquiry: _Inquiry, server: Server, over_tcp: bool, now: float) -> list[Effect]:
        number = next(self._numbers)
        wire = upstream.question(inquiry.query, inquiry.raw, self._random_id())
        attempt = _Attempt(inquiry, server, wire, over_tcp, now)
        self._attempts[number] = inquiry.pending[number] = attempt
        next_attempt = now + inquiry.retry_interval if inquiry.servers_left else inquiry.deadline
        self._schedule(inquiry, min(inquiry.deadline, next_attempt))
        return [Send(number, server, wire, over_tcp)]

    def _schedule(self, inquiry: _Inquiry, when: float) -> None:
        self._timers.cancel(inquiry.timer)
        inquiry.timer = self._timers.call_at(when, partial(self._on_timer, inquiry))

    def _on_timer(self, inquiry: _Inquiry) -> None:
        now = self._timers.now()
        if now >= inquiry.deadline:
            self._on_timeout(self._finish(inquiry, None, now))
        elif inquiry.servers_left:
            self._on_timeout(self._ask_next(inquiry, now))
        else:
            self._schedule(inquiry, inquiry.deadline)

    def _abandon(self, attempt: int) -> list[Effect]:
        sent = self._attempts.pop(attempt)
        del sent.inquiry.pending[attempt]
        return [Abandon(attempt)]

    def _finish(
        self, inquiry: _Inquiry, answer: upstream.UpstreamAnswer | None, now: float, server: Server | None = None
    ) -> list[Effect]:
        """Give the clients the answer of `server`. Without one, give them an earlier error response, or SERVFAIL."""
        for attempt in inquiry.pending.values():
            is_overdue = now - attempt.sent_at >= inquiry.retry_interval * 0.9  # it had nearly its whole turn
            # The server that answered is not penalized, because an earlier query to it may just have been lost.
            if is_overdue and attempt.server != server:
                self._silent_until[attempt.server] = now + SILENT_PENALTY
        if answer is not None:
            self.cache.put(upstream.key_of(inquiry.query, inquiry.raw), answer, now)
        answer = answer or inquiry.fallback
        effects = self._end(inquiry)
        for client in inquiry.clients:
            self._waiting -= 1
            self._owners[client.owner] -= 1
            if not self._owners[client.owner]:
                del self._owners[client.owner]
            if answer is None:
                effects.append(Deliver(client.client, dns.error(client.raw, dns.SERVFAIL), "dns_failed"))
            else:
                effects.append(Deliver(client.client, answer.for_client(client.query, client.raw, inquiry.over_tcp)))
        return effects

    def _end(self, inquiry: _Inquiry) -> list[Effect]:
        """Remove an inquiry, with its timer and its attempts."""
        del self._open[inquiry.key]
        self._timers.cancel(inquiry.timer)
        return [effect for attempt in list(inquiry.pending) for effect in self._abandon(attempt)]
