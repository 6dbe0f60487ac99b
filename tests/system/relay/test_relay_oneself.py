"""Which datagrams of a program to its own addresses leave it, and how clients are shown there."""

import time
from itertools import product

from hypothesis import given
from hypothesis import strategies as st

from appswitch.linux.rules import RoutingRule
from appswitch.model.address import ANY, ANY4, LOOPBACK4, LOOPBACK6, pack
from appswitch.relay import packets
from appswitch.relay.loopback_rules import (
    ALIAS_PORTS,
    MAX_RULES,
    CpuBudget,
    LocalEndpoint,
    PortAliases,
    Retries,
    Socket,
    bound_endpoints,
    own_addresses,
    plan,
)

V4, V6 = pack("10.1.2.3"), pack("2001:db8::1")
VIPS = st.sampled_from([V4, V6])
SOCKETS = st.builds(
    Socket,
    st.sampled_from([ANY, ANY4, LOOPBACK4, LOOPBACK6, V4, V6]),
    st.sampled_from([53, 80, 5000, 5001, 61000]),
    st.booleans(),
)


def test_bound_endpoints_follow_from_the_sockets() -> None:
    assert bound_endpoints(V4, [Socket(ANY4, 1, False)]) == {LocalEndpoint(LOOPBACK4, 1), LocalEndpoint(V4, 1)}
    assert bound_endpoints(V4, [Socket(ANY, 1, True)]) == {LocalEndpoint(LOOPBACK4, 1), LocalEndpoint(V4, 1)}
    assert bound_endpoints(V4, [Socket(ANY, 1, False), Socket(LOOPBACK6, 2, False)]) == set()
    assert bound_endpoints(V4, [Socket(LOOPBACK4, 1, False), Socket(V4, 2, False)]) == {
        LocalEndpoint(LOOPBACK4, 1),
        LocalEndpoint(V4, 2),
    }
    both = [Socket(ANY, 1, True), Socket(ANY, 2, False)]
    assert bound_endpoints(V6, both) == {LocalEndpoint(LOOPBACK4, 1), LocalEndpoint(V6, 1), LocalEndpoint(V6, 2)}
    assert bound_endpoints(V4, [Socket(ANY4, 53, False)]) == set()  # the relay's


@given(VIPS, st.dictionaries(st.integers(0, 5), st.frozensets(SOCKETS, max_size=4), max_size=5))
def test_rules_route_out_endpoints_that_only_other_programs_have_bound(
    vip: bytes, sockets: dict[int, frozenset[Socket]]
) -> None:
    taken = {owner: bound_endpoints(vip, found) for owner, found in sockets.items()}
    found = plan(vip, taken)
    assert found.keys() == taken.keys()
    for owner, rules in found.items():
        others = [taken[other] for other in taken if other != owner]
        some = bool(others) and any(taken.values())
        for destination, port in product(own_addresses(vip), [53, 80, 5000, 5001, 61000, 61001, 32768]):
            leaves = any(
                rule.destination == packets.packed(destination) and rule.first <= port <= rule.last for rule in rules
            )
            place = LocalEndpoint(destination, port)
            theirs = any(place in other for other in others) and place not in taken[owner]
            assert leaves == (theirs or (some and port in ALIAS_PORTS))


def test_rules_are_truncated_at_the_limit() -> None:
    many = bound_endpoints(V4, [Socket(ANY4, port, False) for port in range(1000, 2000)])
    rules = plan(V4, {1: many, 2: frozenset[LocalEndpoint]()})[2]
    assert len(rules) == MAX_RULES
    assert RoutingRule(packets.packed(V4), 1000, 1000) in rules
    assert max(rule.first for rule in rules) == ALIAS_PORTS.start
    assert not any(1100 < rule.first < 2000 for rule in rules)


def test_a_client_keeps_its_port() -> None:
    shown: PortAliases[str] = PortAliases()
    assert shown.port("a", 40000, {ALIAS_PORTS.start}) == ALIAS_PORTS.start + 1
    assert shown.port("b", 40000, ()) == ALIAS_PORTS.start + 2
    assert shown.port("a", 40000, ()) == ALIAS_PORTS.start + 1
    assert shown.client(ALIAS_PORTS.start + 1) == ("a", 40000)
    # Somebody has bound it.
    assert shown.port("a", 40000, {ALIAS_PORTS.start + 1}) == ALIAS_PORTS.start + 3
    assert shown.client(ALIAS_PORTS.start + 1) is None
    shown.remove_owner("a")
    assert shown.client(ALIAS_PORTS.start + 3) is None
    assert shown.client(ALIAS_PORTS.start + 2) == ("b", 40000)
    assert PortAliases[str]().port("a", 40000, ALIAS_PORTS) == 40000


def test_the_least_recently_used_ports_are_reused() -> None:
    shown: PortAliases[int] = PortAliases()
    first = [shown.port(0, port, ()) for port in range(len(ALIAS_PORTS))]
    assert sorted(first) == list(ALIAS_PORTS)
    shown.port(0, 0, ())  # in use again
    assert shown.port(1, 0, ()) == first[1]
    assert shown.client(first[1]) == (1, 0)
    assert shown.client(first[0]) == (0, 0)
    assert shown.port(0, 1, {first[2]}) == first[3]


@given(st.lists(st.tuples(st.integers(0, 3), st.integers(1024, 1060)), max_size=60))
def test_each_client_gets_a_unique_port_alias(clients: list[tuple[int, int]]) -> None:
    shown: PortAliases[int] = PortAliases()
    ports = {client: shown.port(*client, ()) for client in clients}
    assert len(set(ports.values())) == len(ports)
    assert all(shown.client(port) == client for client, port in ports.items())


def test_an_exhausted_cpu_budget_refills_over_time() -> None:
    allowance = CpuBudget(0.2, 0.05, 100.0)
    for _ in range(20):
        assert allowance.has_time_left(100.0)
        allowance.spend(0.0101)
    assert not allowance.has_time_left(100.0)
    assert allowance.has_time_left(101.0)
    allowance.spend(1.0)
    assert not allowance.has_time_left(115.0)
    assert allowance.has_time_left(125.0)


def test_retries_back_off_and_reset_after_a_quiet_period() -> None:
    retries, pauses = Retries(), Retries.DELAYS
    for pause in pauses:
        assert retries.failed(100.0) == 100.0 + pause
    assert retries.failed(100.0) is None
    assert retries.failed(100.0 + Retries.RESET_AFTER) is None
    later = 100.0 + 2 * Retries.RESET_AFTER + 1
    assert retries.failed(later) == later + pauses[0]


def test_programs_with_very_many_ports_cost_little() -> None:
    taken = {
        n: bound_endpoints(V4, [Socket(ANY4, 1000 + n * 600 + port, False) for port in range(600)]) for n in range(100)
    }
    began = time.thread_time()
    found = plan(V4, taken)
    assert time.thread_time() - began < 5  # some 0.05; over a minute if each is compared with all
    assert {len(rules) for rules in found.values()} == {MAX_RULES}
    lowest = {rule.first for rule in found[99]} - {ALIAS_PORTS.start}
    assert lowest == set(range(1000, 1000 + len(lowest)))
