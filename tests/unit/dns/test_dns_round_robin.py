"""The cache rotates the addresses of a server that varies their order, and keeps a deliberate order."""

from collections import Counter

import dnslib
import pytest

from appswitch.dns.upstream import FIXED_AFTER, Cache, read

TTL = 30


def address(number, name="web.test", qtype="A"):
    data = dnslib.A(f"192.0.2.{number}") if qtype == "A" else dnslib.AAAA(f"2001:db8::{number}")
    return dnslib.RR(name, getattr(dnslib.QTYPE, qtype), ttl=TTL, rdata=data)


def answer(records, qtype="A", additional=()):
    reply = dnslib.DNSRecord.question("web.test", qtype).reply()
    reply.add_answer(*records)
    reply.add_ar(*additional)
    return read(bytes(reply.pack()))


class Server:
    """A server behind a cache. It gives the `orders` in turn, and counts the queries in `asked`."""

    def __init__(self, *orders):
        self.orders, self.asked, self.cache = orders, 0, Cache()

    def first_addresses(self, count, now=0.0):
        return Counter(self._look_up(now).addresses[0][-1] for _ in range(count))

    def _look_up(self, now):
        if cached := self.cache.get("web", now):
            self.cache.unchanged_until("web", now)  # the relay asks this too, and it must not take a turn
            return cached[0]
        fresh = answer(map(address, self.orders[self.asked % len(self.orders)]))
        self.asked += 1
        self.cache.put("web", fresh, now)
        return fresh


def test_a_round_robin_goes_on_in_the_cache():
    server = Server([1, 2, 3, 4], [2, 3, 4, 1])
    assert (server.first_addresses(40), server.asked) == ({1: 10, 2: 10, 3: 10, 4: 10}, 2)


def test_a_shuffle_that_repeats_itself_at_first_is_rotated():
    server = Server(*[[1, 2]] * (FIXED_AFTER - 1), [2, 1])
    server.first_addresses(FIXED_AFTER)
    assert server.first_addresses(10) == {1: 5, 2: 5}


@pytest.mark.parametrize("orders", [[[1, 2, 3]], [[1, 2, 3], [1, 3, 2]], [[1, 2], [1, 3]]])
def test_a_preferred_address_stays_first_and_that_is_learned_once(orders):
    server = Server(*orders)
    assert (server.first_addresses(20), server.asked) == ({1: 20}, FIXED_AFTER)
    assert (server.first_addresses(20, now=TTL), server.asked) == ({1: 20}, FIXED_AFTER + 1)


@pytest.mark.parametrize("before", [[[1, 2]], [[1, 2], [2, 1]]])
def test_a_new_deliberate_order_is_kept(before):
    server = Server(*before)
    server.first_addresses(20)
    server.orders = [[2, 1]]
    assert server.first_addresses(20, now=TTL) == {2: 20}


@pytest.mark.parametrize("qtype", ["A", "AAAA"])
def test_only_the_requested_addresses_move(qtype):
    alias = dnslib.RR("web.test", dnslib.QTYPE.CNAME, ttl=TTL, rdata=dnslib.CNAME("pool.test"))
    signed = dnslib.RRSIG(getattr(dnslib.QTYPE, qtype), 13, 2, TTL, 2, 1, 7, "test", b"signature")
    signature = dnslib.RR("pool.test", dnslib.QTYPE.RRSIG, ttl=TTL, rdata=signed)
    glue = [address(number, "ns.pool.test", qtype) for number in (8, 9)]

    def in_order(*numbers):
        return answer([alias, *(address(number, "pool.test", qtype) for number in numbers), signature], qtype, glue)

    assert in_order(1, 2, 3).rotated().message[2:] == in_order(2, 3, 1).message[2:]


def test_addresses_never_move_to_another_name_or_type():
    assert not answer([address(1), address(2, "other.test")]).address_spans
    assert not answer([address(1), address(2, qtype="AAAA")], "ANY").address_spans
    texts = [dnslib.RR("web.test", dnslib.QTYPE.TXT, ttl=TTL, rdata=dnslib.TXT(text)) for text in ("one", "two")]
    assert not answer(texts, "TXT").address_spans
