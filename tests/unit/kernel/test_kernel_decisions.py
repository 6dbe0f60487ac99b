"""The pure parts of the kernel generator: which options it refuses, and the ranges of other addresses."""

from random import Random

import pytest

from appswitch.kernel import layout, routes
from appswitch.model.address import pack
from appswitch.model.identity import Identity, Refusal
from appswitch.model.policy.rule_index import RuleIndex, compile_rules
from appswitch.model.policy.rules import Rule, Selector
from appswitch.model.policy.verdict import Access, Policy
from appswitch.model.routing.egress import virtual_spans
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
    found = routes.of_other_addresses(CLIENT, access, virtual_spans(DEFAULT_RANGE), [], egress="allow")
    assert len(found) == layout.MAX_RANGES
    assert list(found.values())[-1] == layout.range_route(*EVERYTHING, layout.TO_WORKER)
