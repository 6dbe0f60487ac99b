"""Decides which upstream DNS server is asked when, and which clients get its answer. No I/O: events in, effects out.

An inquiry is one question in flight. It goes to the servers in turn, each as often as the host's resolv.conf says
(`attempts`), all within the `timeout` of one server. A client sees only one server, and thus learns of a failure before
it gives up. Earlier attempts stay open while later ones are made. Clients that ask the same question at the same time
share one inquiry, so that a forger has only one id to guess (RFC 5452, 5).

Servers may know different names, as a VPN's and a public one do. So, as with the C library, a server's answer counts
only when those before it have failed or timed out. One that has timed out where another has answered is still asked
first, but is hardly waited for until it responds again (`silent_servers.py`). With `rotate` the servers have no order,
and the first answer counts.

While many clients wait, a missing answer is more likely queued than lost, at the server or at this process. Early
repeats would lengthen that queue, and an early failure would discard the answer. So a server is then asked again only
after one `timeout`, and the inquiry fails after two, as with the C library.
"""

import itertools
from collections import Counter
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from appswitch.dns import message as dns
from appswitch.dns import upstream
from appswitch.dns.resolv_conf import ResolvConf, Server
from appswitch.dns.silent_servers import SilentServers
from appswitch.dns.upstream import Cache
from appswitch.linux.events.timers import Timers

#: An owner with more waiting clients repeats a query on the same socket, because a new attempt holds another one.
BUSY_OWNER = 256
#: While more clients than this wait in all, inquiries wait longer for their answers.
MANY_CLIENTS = 256
TIMEOUT_FRACTION = 0.9  # of the client's `timeout`, after which it gets a failure

_RETRY_RCODES = (dns.FORMERR, dns.SERVFAIL, dns.NOTIMP, dns.REFUSED)


# The records of this file are not frozen, because each query makes several, and that would triple their cost.
@dataclass(slots=True)
class Send:
    """Send `wire` to `server` from a new socket. Pass responses to `on_response` with this attempt's number."""

    attempt: int
    server: Server
    wire: bytes
    over_tcp: bool
    owner: Hashable = None  # of the client that asked first


@dataclass(slots=True)
class Resend:
    """Send `wire` again on the attempt's UDP socket."""

    attempt: int
    wire: bytes


@dataclass(slots=True)
class Abandon:
    """Close the attempt's socket."""

    attempt: int


@dataclass(slots=True)
class Deliver:
    """Give `message` to `client` as its answer, and increment the named `counter`, if any."""

    client: Any
    message: bytes
    counter: str | None = None


Effect = Send | Resend | Abandon | Deliver


@dataclass(slots=True)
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
    started_at: float
    ranking: tuple[Server, ...]  # the servers in the order in which their answers count; empty with `rotate`
    failed: set[Server] = field(default_factory=set)
    best: tuple[Server, upstream.UpstreamAnswer] | None = None  # it may have to wait for an earlier server's answer
    next_attempt_at: float = 0.0
    clients: list[_Client] = field(default_factory=list)
    pending: dict[int, _Attempt] = field(default_factory=dict)
    error_answer: upstream.UpstreamAnswer | None = None  # an error response, in case no other server does better
    timer: int = 0
    reuses_sockets: bool = False

    def before(self, server: Server) -> list[Server]:
        """Return the servers whose answers would count instead of this server's."""
        earlier = self.ranking[: self.ranking.index(server)] if self.ranking else ()
        return [each for each in earlier if each not in self.failed]

    def postpone(self) -> None:
        """Wait longer for the servers that have been asked. Any other is still asked in its turn."""
        self.deadline = self.max_deadline
        if any(attempt.server in self.servers_left[:1] for attempt in self.pending.values()):
            self.next_attempt_at = max(self.next_attempt_at, self.started_at + self.timeout)


@dataclass(slots=True)
class _Attempt:
    inquiry: _Inquiry
    server: Server
    wire: bytes
    over_tcp: bool
    sent_at: float


class Inquiries:
    """The questions in flight. Each client gets exactly one answer: SERVFAIL if no server answers.

    `on_timeout` receives the effects of a timer. `random_id` returns an unpredictable 16-bit number.
    """

    def __init__(
        self,
        timers: Timers,
        on_timeout: Callable[[list[Effect]], None],
        random_id: Callable[[], int],
        cache: Cache | None = None,
    ) -> None:
        self.cache = Cache() if cache is None else cache
        self._random_id = random_id
        self._open: dict[Hashable, _Inquiry] = {}
        self._attempts: dict[int, _Attempt] = {}
        self._owners: Counter[Hashable] = Counter()
        self._waiting = 0
        self._silent = SilentServers()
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
            query = query._replace(max_size=dns.MAX_SIZE)
        key = upstream.key_of(query, raw)
        if (cached := self.cache.get(key, now)) is not None:
            answer, age = cached
            return [Deliver(client, answer.for_client(query, raw, over_tcp, age), "dns_cached")]
        self._owners[owner] += 1
        self._waiting += 1
        if (inquiry := self._open.get((key, over_tcp, conf.servers))) is None:
            inquiry = self._start_inquiry(query, raw, (key, over_tcp, conf.servers), over_tcp, conf, now)
            inquiry.reuses_sockets = self._owners[owner] > BUSY_OWNER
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
        if sent.server in self._silent and sent.server in inquiry.ranking[:-1]:
            self.cache.clear()  # later servers have answered in its place
        self._silent.on_response(sent.server, now)
        if answer.truncated and sent.over_tcp:
            return self.failed(attempt, now)
        if answer.truncated and inquiry.over_tcp:
            effects = self._abandon(attempt)
            inquiry.deadline = min(now + inquiry.timeout, inquiry.max_deadline)
            return effects + self._send(inquiry, sent.server, over_tcp=True, now=now)
        if answer.rcode in _RETRY_RCODES:
            # Like the C library, try another server, which may be able to answer.
            inquiry.error_answer = inquiry.error_answer or answer
            return self.failed(attempt, now)
        return self._on_answer(sent, answer, now)

    def failed(self, attempt: int, now: float) -> list[Effect]:
        """End an attempt that got no socket, was refused or lost its connection. Skip its server from now on."""
        if (sent := self._attempts.get(attempt)) is None:
            return []
        inquiry = sent.inquiry
        effects = self._abandon(attempt)
        inquiry.failed.add(sent.server)
        inquiry.servers_left = [server for server in inquiry.servers_left if server != sent.server]
        if inquiry.best is not None:
            return effects + self._advance(inquiry, now)
        if inquiry.servers_left:
            return effects + self._ask_next(inquiry, now)
        return effects if inquiry.pending else effects + self._finish(inquiry, now)

    def close(self) -> list[Effect]:
        """Drop all queries without an answer."""
        self._owners.clear()
        self._waiting = 0
        return [effect for inquiry in list(self._open.values()) for effect in self._end(inquiry)]

    def forget(self, owner: Hashable) -> list[Effect]:
        effects: list[Effect] = []
        if not (waiting := self._owners.pop(owner, 0)):
            return effects
        self._waiting -= waiting
        for inquiry in [each for each in self._open.values() if each.clients]:
            inquiry.clients = [client for client in inquiry.clients if client.owner != owner]
            if not inquiry.clients:
                effects += self._end(inquiry)
        return effects

    def _start_inquiry(
        self, query: dns.Query, raw: bytes, key: Hashable, over_tcp: bool, conf: ResolvConf, now: float
    ) -> _Inquiry:
        servers = self._order(conf, now)
        servers_left = servers * conf.attempts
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
            started_at=now,
            ranking=() if conf.rotate else tuple(servers),
        )
        return inquiry

    def _order(self, conf: ResolvConf, now: float) -> list[Server]:
        servers = list(dict.fromkeys(conf.servers))
        if not conf.rotate:
            return servers
        first = self._started_count % len(servers)
        # The sort is stable, so responsive servers keep their turn.
        return sorted(servers[first:] + servers[:first], key=lambda server: self._silent.has_penalty(server, now))

    def _ask_next(self, inquiry: _Inquiry, now: float) -> list[Effect]:
        """Make the next attempt. If its server is silent, also ask the following one for the first time."""
        server = inquiry.servers_left.pop(0)
        if inquiry.reuses_sockets:
            for number, attempt in inquiry.pending.items():
                if attempt.server == server:
                    inquiry.next_attempt_at = now + inquiry.retry_interval
                    self._schedule(inquiry)
                    return [] if attempt.over_tcp else [Resend(number, attempt.wire)]
        effects = self._send(inquiry, server, inquiry.start_over_tcp, now)
        asked = {attempt.server for attempt in inquiry.pending.values()}
        is_silent = self._silent.misses(server, inquiry.query.labels) > 0
        if inquiry.ranking and is_silent and not asked.issuperset(inquiry.servers_left[:1]):
            effects += self._ask_next(inquiry, now)
        return effects

    def _send(self, inquiry: _Inquiry, server: Server, over_tcp: bool, now: float) -> list[Effect]:
        number = next(self._numbers)
        wire = upstream.question(inquiry.query, inquiry.raw, self._random_id())
        attempt = _Attempt(inquiry, server, wire, over_tcp, now)
        self._attempts[number] = inquiry.pending[number] = attempt
        inquiry.next_attempt_at = now + inquiry.retry_interval
        self._schedule(inquiry)
        return [Send(number, server, wire, over_tcp, inquiry.clients[0].owner if inquiry.clients else None)]

    def _on_answer(self, sent: _Attempt, answer: upstream.UpstreamAnswer, now: float) -> list[Effect]:
        """Keep an answer, and drop the attempts that can no longer change the outcome."""
        inquiry = sent.inquiry
        inquiry.best = sent.server, answer
        if not (earlier := inquiry.before(sent.server)) or not inquiry.clients:
            return self._finish(inquiry, now)
        inquiry.servers_left = [server for server in inquiry.servers_left if server in earlier]
        needless = [number for number, attempt in inquiry.pending.items() if attempt.server not in earlier]
        return [effect for number in needless for effect in self._abandon(number)] + self._advance(inquiry, now)

    def _due_at(self, inquiry: _Inquiry) -> float:
        """Return when the inquiry ends if no further response comes."""
        if inquiry.best is None:
            return inquiry.deadline
        server, answer = inquiry.best
        wait_time = partial(self._silent.wait_time, is_name_missing=answer.rcode == dns.NXDOMAIN)
        return inquiry.started_at + max(
            (wait_time(each, inquiry.query.labels, inquiry.timeout) for each in inquiry.before(server)), default=0
        )

    def _advance(self, inquiry: _Inquiry, now: float) -> list[Effect]:
        """End the inquiry or make its next attempt, if either is due. Otherwise wait for that."""
        if now >= self._due_at(inquiry):
            return self._finish(inquiry, now)
        if inquiry.servers_left and now >= inquiry.next_attempt_at:
            return self._ask_next(inquiry, now)
        self._schedule(inquiry)
        return []

    def _schedule(self, inquiry: _Inquiry) -> None:
        when = min(self._due_at(inquiry), inquiry.next_attempt_at) if inquiry.servers_left else self._due_at(inquiry)
        self._timers.cancel(inquiry.timer)
        inquiry.timer = self._timers.call_at(when, partial(self._on_timer, inquiry))

    def _on_timer(self, inquiry: _Inquiry) -> None:
        if self._waiting > MANY_CLIENTS and inquiry.best is None:
            inquiry.postpone()
        self._on_timeout(self._advance(inquiry, self._timers.now()))

    def _abandon(self, attempt: int) -> list[Effect]:
        sent = self._attempts.pop(attempt)
        del sent.inquiry.pending[attempt]
        return [Abandon(attempt)]

    def _finish(self, inquiry: _Inquiry, now: float) -> list[Effect]:
        """Give the clients the best answer. Without one, give them an earlier error response, or SERVFAIL."""
        server, answer = inquiry.best or (None, None)
        passed_over = [] if server is None else inquiry.before(server)
        for each in self._missed(inquiry, server, passed_over, now):
            self._silent.on_miss(each, inquiry.query.labels, inquiry.started_at, now)
        # A server that was passed over may know the name, so it is asked again next time.
        if answer is not None and not (passed_over and answer.rcode == dns.NXDOMAIN):
            self.cache.put(upstream.key_of(inquiry.query, inquiry.raw), answer, now)
        for each in passed_over:
            self._keep_listening(inquiry, each, now)
        answer = answer or inquiry.error_answer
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

    def _missed(self, inquiry: _Inquiry, answered: Server | None, passed_over: list[Server], now: float) -> set[Server]:
        """Return the servers that had their time to answer an inquiry that ends now, and did not.

        If no server has answered, the fault is probably the zone's, and none is returned.
        """
        if inquiry.ranking or answered is None:
            return set(passed_over)
        overdue_since = now - inquiry.retry_interval * 0.9  # it had nearly its whole turn
        overdue = {attempt.server for attempt in inquiry.pending.values() if attempt.sent_at <= overdue_since}
        return {server for server in overdue if server != answered}  # an earlier query to that may just have been lost

    def _keep_listening(self, inquiry: _Inquiry, server: Server, now: float) -> None:
        """Move an attempt to an inquiry without clients, so that a late response ends the server's silence.

        Each server has at most one such inquiry.
        """
        number = next((number for number, attempt in inquiry.pending.items() if attempt.server == server), None)
        if number is None or server in self._open or now >= inquiry.deadline:
            return
        rest = replace(inquiry, key=server, servers_left=[], best=None, clients=[], pending={}, timer=0)
        self._open[server] = rest
        self._attempts[number] = rest.pending[number] = replace(inquiry.pending.pop(number), inquiry=rest)
        self._schedule(rest)

    def _end(self, inquiry: _Inquiry) -> list[Effect]:
        """Remove an inquiry, with its timer and its attempts."""
        del self._open[inquiry.key]
        self._timers.cancel(inquiry.timer)
        return [effect for attempt in list(inquiry.pending) for effect in self._abandon(attempt)]
