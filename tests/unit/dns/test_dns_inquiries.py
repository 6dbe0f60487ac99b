"""When which server is asked, and who gets the answer: without sockets, under a clock of the test."""

import dnslib
import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from appswitch.dns import message as m
from appswitch.dns.inquiries import (
    BUSY_OWNER,
    MANY_CLIENTS,
    TIMEOUT_FRACTION,
    Abandon,
    Deliver,
    Effect,
    Inquiries,
    Resend,
    Send,
)
from appswitch.dns.resolv_conf import ResolvConf, parse
from appswitch.dns.silent_servers import MAX_MISSES, MISSES_UNTIL_DEAD, SHORT_WAIT, SILENT_PENALTY
from appswitch.dns.upstream import Cache
from appswitch.linux.events.timers import Timers
from support.manual_clock import ManualClock

HOST = parse("nameserver 192.0.2.1\nnameserver 192.0.2.2\n")
ONE = parse("nameserver 192.0.2.1\n")
THREE = parse("nameserver 192.0.2.1\nnameserver 192.0.2.2\nnameserver 192.0.2.3\n")
ROTATING = parse("nameserver 192.0.2.1\nnameserver 192.0.2.2\noptions rotate\n")
TIMEOUT = 5 * TIMEOUT_FRACTION


def query(name: str = "host.test", ident: int = 7) -> bytes:
    record = dnslib.DNSRecord.question(name)
    record.header.id = ident
    return bytes(record.pack())


def answer(wire: bytes, ttl: int = 0, rcode: int = 0, tc: int = 0) -> bytes:
    record = dnslib.DNSRecord.parse(wire)
    reply = record.reply()
    reply.header.rcode, reply.header.tc = rcode, tc
    if not rcode:
        reply.add_answer(dnslib.RR(record.q.qname, ttl=ttl, rdata=dnslib.A("192.0.2.80")))
    return bytes(reply.pack())


class TimedInquiries(Inquiries):
    """Runs on a manual clock, and returns the effects of its timers."""

    def __init__(self, *args):
        numbers, self.clock, self.fired = iter(range(1, 1 << 16)), ManualClock(Timers), []
        super().__init__(self.clock.timers, self.fired.extend, lambda: next(numbers), *args)

    def next_due(self):
        return self._timers._timers[0][0] if self._timers._timers else None

    def due(self, now):
        self.fired.clear()
        self.clock.now = now
        self._timers.run_timers(now)
        return self.fired.copy()


def sends(effects: list[Effect]) -> list[tuple[str, bool]]:
    return [(effect.server[1][0], effect.over_tcp) for effect in effects if isinstance(effect, Send)]


def delivered(effects: list[Effect]) -> list[tuple[object, int]]:
    found = [effect for effect in effects if isinstance(effect, Deliver)]
    return [(effect.client, effect.message[3] & 15) for effect in found]


def test_the_configured_attempts_are_spread_over_one_timeout() -> None:
    core = TimedInquiries()
    sent = sends(core.ask(query(), "web", "c", False, HOST, 0.0))
    times = [0.0]
    while (now := core.next_due()) is not None:
        effects = core.due(now)
        if new := sends(effects):
            sent += new
            times.append(now)
        else:
            assert delivered(effects) == [("c", m.SERVFAIL)]
            assert now == pytest.approx(TIMEOUT)
    assert sent == [("192.0.2.1", False), ("192.0.2.2", False)] * 2
    assert times == pytest.approx([0, TIMEOUT / 5, 2 * TIMEOUT / 5, 3 * TIMEOUT / 5])


def test_a_busy_program_opens_only_one_socket_for_each_server() -> None:
    core = TimedInquiries()
    for number in range(BUSY_OWNER + 50):
        core.ask(query(f"n{number}.test"), "busy", number, False, ONE, 0.0)
    core.ask(query(), "quiet", "c", False, ONE, 0.0)
    repeated = [effect.owner for effect in core.due(TIMEOUT) if isinstance(effect, Send)]
    assert repeated == ["busy"] * BUSY_OWNER + ["quiet"]


def ask_many(core: TimedInquiries, conf: ResolvConf) -> list[Send]:
    effects = (core.ask(query(f"n{n}.test"), n % 10, n, False, conf, 0.0) for n in range(2 * MANY_CLIENTS))
    return [send for (send,) in effects]


def test_a_server_with_many_questions_gets_no_early_repeats_and_its_late_answers_count() -> None:
    core = TimedInquiries()
    asked = ask_many(core, ONE)
    assert core.due(TIMEOUT * 0.99) == []
    assert len([effect for effect in core.due(TIMEOUT) if isinstance(effect, Send | Resend)]) == len(asked)
    assert core.due(now := TIMEOUT * 1.99) == []
    for number, send in enumerate(asked[1:], 1):
        assert delivered(core.on_response(send.attempt, answer(send.wire), now)) == [(number, m.NOERROR)]
    assert delivered(core.due(2 * TIMEOUT)) == [(0, m.SERVFAIL)]


def test_many_questions_reach_the_second_server_as_soon_as_a_single_one() -> None:
    core = TimedInquiries()
    asked = ask_many(core, HOST)
    assert sends(core.due(TIMEOUT / 5)) == [("192.0.2.2", False)] * len(asked)


def test_rotate_begins_with_another_server_each_time() -> None:
    core = TimedInquiries()
    host = parse("nameserver 192.0.2.1\nnameserver 192.0.2.2\noptions rotate\n")
    firsts = [sends(core.ask(query(f"{n}.test"), "web", n, False, host, 0.0))[0][0] for n in range(4)]
    assert firsts == ["192.0.2.1", "192.0.2.2"] * 2


def test_with_rotate_a_silent_server_is_asked_last_for_a_while() -> None:
    core = TimedInquiries()
    core.ask(query(), "web", 1, False, ROTATING, 0.0)
    now = core.next_due() or 0.0
    (second,) = [effect for effect in core.due(now) if isinstance(effect, Send)]
    assert delivered(core.on_response(second.attempt, answer(second.wire), now + 0.01)) == [(1, 0)]

    def firsts(at: float) -> set[str]:
        return {sends(core.ask(query(f"{n}.{at}.test"), "web", n, False, ROTATING, at))[0][0] for n in range(2)}

    assert firsts(now + 1) == {"192.0.2.2"}
    assert firsts(now + 1 + SILENT_PENALTY) == {"192.0.2.1", "192.0.2.2"}


#: A server's delay and response code, or None if it does not answer.
Behaviour = tuple[float, int] | None
FOUND, MISSING = (0.01, m.NOERROR), (0.01, m.NXDOMAIN)


class Network:
    """Servers that answer after a delay. An answer's TTL is 10 plus the index of its server."""

    def __init__(self) -> None:
        self.core, self.now = TimedInquiries(), 0.0
        self._responses: list[tuple[float, int, bytes]] = []

    def look_up(self, name: str, *servers: Behaviour) -> tuple[int | None, float]:
        """Return the index of the server whose address the client got, or None, and the seconds that it waited."""
        conf, started_at = {2: HOST, 3: THREE}[len(servers)], self.now
        effects = self.core.ask(query(name), "web", "c", False, conf, self.now)
        while not delivered(effects):
            for send in (effect for effect in effects if isinstance(effect, Send)):
                index = conf.servers.index(send.server)
                if behaviour := servers[index]:
                    message = answer(send.wire, 10 + index, behaviour[1])
                    self._responses.append((self.now + behaviour[0], send.attempt, message))
            effects = self._step()
        [message] = [effect.message for effect in effects if isinstance(effect, Deliver)]
        records = dnslib.DNSRecord.parse(message).rr
        return records[0].ttl - 10 if records else None, round(self.now - started_at, 3)

    def settle(self) -> None:
        while self.core.next_due() is not None:
            self._step()

    def _step(self) -> list[Effect]:
        self._responses.sort()
        if self._responses and self._responses[0][0] <= self.core.next_due():
            at, attempt, message = self._responses.pop(0)
            self.now = max(self.now, at)
            return self.core.on_response(attempt, message, self.now)
        self.now = self.core.next_due()
        return self.core.due(self.now)


@pytest.mark.parametrize("second", [FOUND, MISSING])
def test_a_slow_first_server_decides_and_stays_first(second: Behaviour) -> None:
    network = Network()
    assert network.look_up("slow.test", (4.0, m.NOERROR), second) == (0, 4.0)
    assert network.look_up("internal.test", (1.2, m.NOERROR), second) == (0, 1.2)


def test_a_later_answer_counts_as_soon_as_the_servers_before_it_have_failed() -> None:
    assert Network().look_up("a.test", (2.0, m.SERVFAIL), FOUND) == (1, 2.0)
    assert Network().look_up("a.test", (3.0, m.REFUSED), (2.0, m.NOERROR), FOUND) == (1, 3.0)
    assert Network().look_up("a.test", None, (2.0, m.NOERROR), FOUND) == (1, TIMEOUT)


@pytest.mark.parametrize("second", [FOUND, MISSING])
def test_a_name_that_times_out_hides_no_other(second: Behaviour) -> None:
    network = Network()
    assert network.look_up("broken.test", None, FOUND) == (1, TIMEOUT)
    assert network.look_up("internal.test", (0.1, m.NOERROR), second) == (0, 0.1)
    assert network.look_up("slow.test", (2.0, m.NOERROR), second) == (0, 2.0)


@pytest.mark.security
@pytest.mark.parametrize("second", [None, (0.01, m.SERVFAIL)])
def test_names_that_no_server_resolves_change_no_order(second: Behaviour) -> None:
    network = Network()
    for number in range(2 * MISSES_UNTIL_DEAD):
        assert network.look_up(f"www.dead{number}", None, second)[0] is None
    assert network.look_up("wiki.corp.test", (2.0, m.NOERROR), FOUND) == (0, 2.0)


@pytest.mark.security
@pytest.mark.parametrize("dead", ["{}.dead.test", "{}.dead.corp.test", "dead.corp.test"])
def test_a_zone_that_is_dead_at_the_first_server_changes_no_order_for_others(dead: str) -> None:
    network = Network()
    for number in range(2 * MISSES_UNTIL_DEAD):
        network.look_up(dead.format(number), None, MISSING)
    assert network.look_up(dead.format("again").upper(), None, FOUND) == (1, 0.01)
    assert network.look_up("wiki.corp.test", (2.0, m.NOERROR), FOUND) == (0, 2.0)


def test_a_lost_lookup_hides_no_name_of_a_slow_server() -> None:
    network = Network()
    for number in range(4):
        network.look_up(f"{number}.lost.test", None, FOUND)
    assert network.look_up("internal.test", (2 * SHORT_WAIT, m.NOERROR), MISSING) == (0, 2 * SHORT_WAIT)


def test_a_dead_first_server_delays_only_the_first_lookups() -> None:
    network = Network()
    waits = [network.look_up(f"{n}.test", None, FOUND)[1] for n in range(MISSES_UNTIL_DEAD)]
    assert waits == [TIMEOUT, TIMEOUT, *[SHORT_WAIT] * (MAX_MISSES - 2), *[0.01] * (MISSES_UNTIL_DEAD - MAX_MISSES)]
    network.settle()
    network.now += 3600
    assert network.look_up("later.test", None, FOUND) == (1, 0.01)
    assert network.look_up("internal.test", None, MISSING) == (None, SHORT_WAIT)
    assert network.look_up("internal.test", (0.1, m.NOERROR), MISSING) == (0, 0.1)


def test_a_late_response_restores_the_first_server_and_discards_the_answers_of_others() -> None:
    network = Network()
    network.look_up("both.test", None, FOUND)
    network.look_up("other.test", None, FOUND)
    assert network.look_up("far.test", (1.0, m.NOERROR), FOUND) == (1, SHORT_WAIT)
    network.settle()
    assert network.look_up("both.test", (1.0, m.NOERROR), FOUND) == (0, 1.0)


def test_the_first_answer_of_a_slow_server_counts_though_it_was_asked_again() -> None:
    core = TimedInquiries()
    (first,) = core.ask(query(), "web", 1, False, ONE, 0.0)
    assert isinstance(first, Send)
    core.due(core.next_due() or 0.0)
    effects = core.on_response(first.attempt, answer(first.wire), 4.0)
    assert delivered(effects) == [(1, 0)]
    assert sum(isinstance(effect, Abandon) for effect in effects) == 2
    assert sends(core.ask(query("b.test"), "web", 2, False, HOST, 5.0)) == [("192.0.2.1", False)]  # not silent


def test_clients_that_ask_the_same_share_one_question() -> None:
    core = TimedInquiries()
    (first,) = core.ask(query("Host.Test", ident=1), "web", "a", False, HOST, 0.0)
    assert isinstance(first, Send)
    assert core.ask(query("hOST.tEST", ident=2), "db", "b", False, HOST, 0.1) == []
    effects = [
        effect for effect in core.on_response(first.attempt, answer(first.wire), 0.2) if isinstance(effect, Deliver)
    ]
    found = [(effect.client, dnslib.DNSRecord.parse(effect.message)) for effect in effects]
    assert [(client, one.header.id, str(one.q.qname)) for client, one in found] == [
        ("a", 1, "Host.Test."),
        ("b", 2, "hOST.tEST."),
    ]


def test_an_answer_is_cached_for_the_next_client() -> None:
    core = TimedInquiries()
    (first,) = core.ask(query(), "web", "a", False, HOST, 0.0)
    assert isinstance(first, Send)
    core.on_response(first.attempt, answer(first.wire, ttl=20), 0.2)
    (kept,) = core.ask(query("HOST.test", ident=9), "db", "b", False, HOST, 10.3)
    assert isinstance(kept, Deliver)
    found = dnslib.DNSRecord.parse(kept.message)
    assert (found.header.id, str(found.q.qname), found.rr[0].ttl) == (9, "HOST.test.", 10)
    assert sends(core.ask(query(), "db", "b", False, HOST, 20.3)) == [("192.0.2.1", False)]


@pytest.mark.parametrize("rcode", [m.SERVFAIL, m.REFUSED])
def test_errors_and_truncated_answers_are_not_cached(rcode: int) -> None:
    core = TimedInquiries()
    for now, reply in ((0.0, {"rcode": rcode}), (1.0, {"tc": 1, "ttl": 20}), (2.0, {})):
        (first,) = core.ask(query(), "web", "a", False, ONE, now)
        assert isinstance(first, Send)
        assert delivered(core.on_response(first.attempt, answer(first.wire, **reply), now))
    assert len(core.cache._entries) == 0


@pytest.mark.security
def test_a_forged_answer_changes_nothing() -> None:
    core = TimedInquiries()
    (first,) = core.ask(query(), "web", "a", False, HOST, 0.0)
    assert isinstance(first, Send)
    right = answer(first.wire)
    for forged in (
        (int.from_bytes(right[:2], "big") ^ 1).to_bytes(2, "big") + right[2:],
        right.replace(b"host", b"gast"),
        first.wire,
        b"",
        right[:-1],  # its records cannot be read, but it is from there: the next is asked
    ):
        assert delivered(core.on_response(first.attempt, forged, 0.1)) == []
    assert delivered(core.on_response(first.attempt + 1000, right, 0.1)) == []
    assert len(core) == 1


class AnyCourse(RuleBasedStateMachine):
    """Whatever servers do and clients ask: one answer for each client, to its own question, in bounded time."""

    def __init__(self) -> None:
        super().__init__()
        self.now = 0.0
        self.core = TimedInquiries(Cache(entries=3))
        self.attempts: dict[int, Send] = {}
        self.waiting: dict[int, tuple[bytes, str, float]] = {}
        self.clients = 0

    def do(self, effects: list[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, Send):
                assert effect.attempt not in self.attempts
                self.attempts[effect.attempt] = effect
            elif isinstance(effect, Abandon):
                del self.attempts[effect.attempt]
            else:
                raw, _, since = self.waiting.pop(effect.client)
                assert effect.message[:2] == raw[:2]
                assert effect.message[12 : len(raw)] == raw[12:]
                assert effect.message[2] & 0x80
                assert self.now - since <= 2 * TIMEOUT + 0.001  # twice: UDP, then TCP

    @rule(
        name=st.sampled_from(["a.test", "A.test", "b.test", "c.test"]),
        owner=st.sampled_from(["web", "db"]),
        ident=st.integers(0, 65535),
        tcp=st.booleans(),
        host=st.sampled_from([ONE, HOST, THREE, ROTATING]),
    )
    def ask(self, name: str, owner: str, ident: int, tcp: bool, host: object) -> None:
        raw = query(name, ident)
        self.clients += 1
        self.waiting[self.clients] = raw, owner, self.now
        self.do(self.core.ask(raw, owner, self.clients, tcp, host, self.now))  # type: ignore[arg-type]

    @precondition(lambda self: self.attempts)
    @rule(data=st.data(), rcode=st.sampled_from([0, 0, 2, 3, 5]), ttl=st.integers(0, 9), tc=st.booleans())
    def answer(self, data: st.DataObject, rcode: int, ttl: int, tc: bool) -> None:
        sent = self.attempts[data.draw(st.sampled_from(sorted(self.attempts)))]
        self.do(self.core.on_response(sent.attempt, answer(sent.wire, ttl, rcode, tc), self.now))

    @precondition(lambda self: self.attempts)
    @rule(data=st.data())
    def fail(self, data: st.DataObject) -> None:
        self.do(self.core.failed(data.draw(st.sampled_from(sorted(self.attempts))), self.now))

    @rule(seconds=st.floats(0.01, 3))
    def wait(self, seconds: float) -> None:
        until = self.now + seconds
        while (due := self.core.next_due()) is not None and due <= until:
            self.now = max(self.now, due)
            self.do(self.core.due(self.now))
        self.now = until

    @rule(owner=st.sampled_from(["web", "db"]))
    def end(self, owner: str) -> None:
        self.do(self.core.forget(owner))
        self.waiting = {client: item for client, item in self.waiting.items() if item[1] != owner}

    @invariant()
    def nothing_is_left_over(self) -> None:
        assert len(self.core) == len(self.waiting)
        assert bool(self.attempts) == (self.core.next_due() is not None)
        assert self.attempts if self.waiting else len(self.attempts) <= 2  # one for each server that was passed over
        assert set(self.core._attempts) == set(self.attempts)

    def teardown(self) -> None:
        self.wait(2 * TIMEOUT + 1)
        assert not self.waiting
        assert not self.attempts


TestAnyCourse = pytest.mark.slow(AnyCourse.TestCase)
TestAnyCourse.settings = settings(
    max_examples=60, stateful_step_count=30, deadline=None, suppress_health_check=list(HealthCheck)
)


def test_a_server_that_truncates_even_over_tcp_is_passed_over() -> None:
    core = TimedInquiries()
    effects = core.ask(query(), "web", "a", True, HOST, 0.0)
    for _ in ("UDP", "TCP"):
        [sent] = [effect for effect in effects if isinstance(effect, Send)]
        effects = core.on_response(sent.attempt, answer(sent.wire, tc=1), 0.0)
    assert [server for server, _ in sends(effects)] == ["192.0.2.2"]
