"""When a connection with another host is reset or probed."""

import pytest

from appswitch.model.apps.singletons import Assignment
from appswitch.model.cluster.failover import (
    ReturnedHosts,
    StalledConnections,
    grace_seconds,
    moved_from,
    vacated_addresses,
)
from appswitch.model.instance_address import InstanceAddresses
from appswitch.switch.settings.parsers import TIME_OR_OFF


def test_the_grace_period_starts_with_the_request_and_again_after_progress():
    stalled = StalledConnections(5)
    assert stalled.overdue({1: 600, 2: 600, 3: 600}, now=0) == set()  # they were idle until now
    assert stalled.overdue({1: 604, 2: 0}, now=4) == set()
    assert stalled.overdue({1: 605, 2: 1, 3: 605}, now=5) == {1}
    assert stalled.overdue({2: 6, 3: 610}, now=10) == {2, 3}


@pytest.mark.parametrize(("text", "seconds"), [("OFF", 0), ("5", 5), ("1500ms", 1.5), ("2m", 120)])
def test_the_setting(text, seconds):
    assert grace_seconds(TIME_OR_OFF.normalize(text)) == seconds


def test_a_host_is_probed_after_a_return_or_a_restart_and_never_while_it_is_away():
    def epochs(now):
        return {} if 55 <= now < 100 else {"b": 1 if now < 50 else 2}

    returned = ReturnedHosts()
    probes = [(now, due["b"]) for now in range(200) if (due := returned.take_due(epochs(now), now))]
    assert [now for now, _ in probes] == [0, 3, 10, 30, 50, 53, 100, 103, 110, 130]
    assert {at for _, at in probes} == {0, 50, 100}
    returned.forget("b")  # it was away between two calls
    assert returned.take_due({"b": 2}, 200) == {"b": 200}


def test_only_a_singleton_that_another_host_has_taken_has_moved():
    hosts = {"shop/kept": (2, "a"), "shop/forced": (2, "b"), "shop/released": (2, ""), "shop/first": (1, "b")}
    assert moved_from("a", {label: Assignment(*each, 0) for label, each in hosts.items()}) == {"shop/forced"}


def test_an_address_is_vacated_only_if_no_other_program_had_it():
    names = ["shop", "shop", "jobs", "web"]
    instances = [InstanceAddresses("a", number, name, name.encode(), 0, b"") for number, name in enumerate(names)]
    assert vacated_addresses(instances, ["shop/db", "jobs/db"]) == {b"jobs"}
