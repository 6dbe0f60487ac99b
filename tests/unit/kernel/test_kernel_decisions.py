"""The pure parts of the kernel generator: which options it refuses, and the ranges of other addresses."""

import struct
from random import Random
from types import SimpleNamespace

import pytest

from appswitch.features.kernel import layout
from appswitch.features.kernel.compiler import routes
from appswitch.model.address import pack
from appswitch.model.identity import Identity, Refusal
from appswitch.model.policy.document.reader import read
from appswitch.model.policy.rule_index import RuleIndex, compile_rules
from appswitch.model.policy.rules import Rule, Selector
from appswitch.model.policy.verdict import Access, Policy
from appswitch.model.routing.egress import Virtual, virtual_spans
from appswitch.model.routing.results import ByGateway, Direct
from appswitch.model.routing.route import Caller, Lookup, route
from appswitch.model.service import TCP
from appswitch.model.states import UP
from appswitch.model.virtual_ip import DEFAULT_RANGE
from appswitch.switch.program_request import check_request

CLIENT = Identity("web", pack("10.1.1.1"), (), 0)
EVERYTHING = (bytes(16), b"\xff" * 16), (0, 65535)


@pytest.mark.parametrize(
    ("option", "value"),
    [("egress", "deny"), ("wait_for", ["db"]), ("transport", "unix"), ("balance", "least-connections")],
)
def test_options_that_it_cannot_guarantee_are_refused(option, value):
    check_request({"options": {option: value}})
    with pytest.raises(Refusal, match=f"--generator kernel cannot be used with --{option.replace('_', '-')}.*because"):
        check_request({"options": {option: value, "generator": "kernel"}})


def test_the_hosts_own_networks_are_cut_out_of_the_range():
    random = Random(1)
    for _ in range(300):
        first, last = sorted(random.choices(range(30), k=2))
        holes = [sorted(random.choices(range(30), k=2)) for _ in range(random.randrange(4))]
        pieces = routes.without((first.to_bytes(16), last.to_bytes(16)), [[n.to_bytes(16) for n in h] for h in holes])
        found = [n for low, high in pieces for n in range(int.from_bytes(low), int.from_bytes(high) + 1)]
        assert found == [n for n in range(first, last + 1) if not any(low <= n <= high for low, high in holes)]


def test_the_worker_decides_what_does_not_fit_into_the_ranges():
    rules = [Rule(Selector(), Selector(outside=True), ((port, port),), 0, "deny", port) for port in range(1, 400)]
    access = Access(Policy("p", RuleIndex(compile_rules(rules)), "allow"))
    found = routes.for_other_addresses(CLIENT, access, virtual_spans(DEFAULT_RANGE), [], egress="allow")
    assert len(found) == layout.MAX_RANGES
    assert list(found.values())[-1] == layout.range_route(*EVERYTHING, layout.TO_WORKER)


def first_match(ranges, address, port):
    """Return the action and errno that the hook finds."""
    for entry in ranges:
        action, error, *halves, low, high = struct.unpack_from("=HH12x4Q2H", entry)
        if struct.pack("!2Q", *halves[:2]) <= address <= struct.pack("!2Q", *halves[2:]) and low <= port <= high:
            return action, error
    raise AssertionError("no range matches")


def random_policy(random):
    text = f"default = '{random.choice(['allow', 'deny', 'group'])}'\n"
    if random.random() < 0.1:
        text += "[[owner]]\nname = 'web'\nby = { user = 1234 }\n"
    for _ in range(random.randrange(6)):
        networks = ["192.0.2.0/24", "192.0.2.128/25", "100.0.0.0/8", "2001:db8::/32"]
        server = [random.choice(["outside = true", "name = 'db'", f"outside = true, ip = '{random.choice(networks)}'"])]
        server += random.choice([[], ["port = 80"], ["port = '80-443'"]])
        server += random.choice([[], [], ["protocol = 'udp'"], ["protocol = 'tcp'"]])
        text += f"[[rule]]\nfrom = {{ name = '{random.choice(['web', '*', 'other'])}' }}\n"
        text += f"to = {{ {', '.join(server)} }}\naction = '{random.choice(['allow', 'deny', 'audit'])}'\n"
    return read(text).policy("policy")


def test_the_ranges_agree_with_the_routing_decision():
    random, virtual, gateways = Random(1), Virtual(DEFAULT_RANGE), [SimpleNamespace(state=UP)]
    addresses = ["192.0.2.1", "192.0.2.200", "198.51.100.1", "100.1.1.1", "100.64.1.1", "169.254.1.1", "2001:db8::1"]
    for _ in range(300):
        access, egress = Access(random_policy(random)), random.choice(["allow", "gateway", "deny"])
        ranges = routes.for_other_addresses(CLIENT, access, virtual_spans(DEFAULT_RANGE), [], egress=egress).values()
        for address in map(pack, addresses):
            for port in (22, 80, 443):
                to = Lookup(address, port, TCP, virtual=address in virtual, gateways=gateways)
                decision = route(Caller(CLIENT, egress), to, access)
                passed = {Direct: (layout.TO_OUTSIDE, 0), ByGateway: (layout.TO_WORKER, 0)}.get(type(decision))
                assert first_match(ranges, address, port) == (passed or (layout.REFUSE, decision.error))
