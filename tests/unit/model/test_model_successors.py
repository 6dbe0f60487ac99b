"""Which listeners get the connections of a closed one."""

from dataclasses import replace

import pytest

from appswitch.model.address import ANY, ANY4, LOOPBACK4, pack
from appswitch.model.policy.document.reader import read
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import Access
from appswitch.model.routing.successors import successors, takes_addresses
from appswitch.model.service import TCP, Service
from appswitch.model.states import DRAINING, STARTING
from support.policies import owner, rule

WEB, CLIENT, OUTSIDER = pack("100.64.1.2"), pack("100.64.1.3"), pack("192.0.2.1")
OLD = Service(WEB, 80, 1, 1, "web", (), ANY4, False, "l/1", ("", 0), "round-robin", "auto", 1.0, 0, 1)
NEW = replace(OLD, instance=2, program=2, since=2.0)


@pytest.mark.parametrize(
    "changes", [{"name": "other"}, {"host": "far"}, {"state": DRAINING}, {"bound": LOOPBACK4}, {"bound": ANY}], ids=str
)
def test_only_an_open_listener_of_the_same_service_on_this_host_succeeds(changes):
    assert successors(OLD, [OLD, NEW]) == [NEW]
    assert successors(OLD, [OLD, replace(NEW, **changes)]) == []


def test_a_healthy_instance_elsewhere_comes_before_a_failing_successor():
    starting = replace(NEW, state=STARTING)
    assert successors(OLD, [starting]) == [starting]
    assert successors(OLD, [starting, replace(OLD, host="far")]) == []


def test_a_successor_takes_only_addresses_that_lead_to_it():
    assert takes_addresses(NEW, OLD, CLIENT, WEB, outside=False)
    assert takes_addresses(NEW, OLD, OUTSIDER, WEB, outside=True)
    assert not takes_addresses(replace(NEW, bound=LOOPBACK4), OLD, CLIENT, WEB, outside=False)
    assert not takes_addresses(replace(NEW, bound=ANY), OLD, OUTSIDER, WEB, outside=True)
    of_its_container = pack("172.17.0.2")
    assert not takes_addresses(NEW, OLD, CLIENT, of_its_container, outside=False)
    assert takes_addresses(replace(NEW, program=1), OLD, CLIENT, of_its_container, outside=False)


@pytest.mark.parametrize(
    ("policy", "changes", "expected"),
    [
        (None, {"tags": (("version", "2"),)}, True),
        (None, {"tags": (("group", "2"),)}, False),
        (None, {"tags": (("app.part", "web/api"),)}, False),
        (None, {"tags": (("engine.access", "isolated"),)}, False),
        (None, {"uid": 1}, False),
        (rule("allow", "", "name = 'web'"), {"tags": (("version", "2"),)}, True),
        (rule("deny", "name = 'guest'", "tag = 'version=2'"), {"tags": (("version", "2"),)}, False),
        (rule("deny", "name = 'web'", "name = 'web'"), {"tags": (("version", "2"),)}, False),
        (owner("tag = 'version=2'", "user = 7"), {"tags": (("version", "2"),)}, False),
    ],
)
@pytest.mark.security
def test_an_unknown_client_passes_only_between_servers_that_policy_treats_alike(policy, changes, expected):
    access, old = Access(policy and read(policy).policy("policy 1")), Party("web", WEB, (), 0, "root", "here")
    assert access.admits_clients_of(old, old, 80, TCP)
    assert access.admits_clients_of(old, old._replace(**changes), 80, TCP) == expected
