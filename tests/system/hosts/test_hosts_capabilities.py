"""Hosts announce their capabilities; released ones are mapped to theirs."""

from contextlib import closing

import pytest

from appswitch.model import capabilities
from appswitch.table.store import Table
from support.program import wait_until
from support.released import Versions, use

pytestmark = pytest.mark.slow


def test_unknown_names_are_kept_and_malformed_ones_ignored():
    assert capabilities.of_host(["policy", "future", {}, 1]) == {"policy", "future"}


@pytest.mark.extended
@pytest.mark.not_in("secure", "owners", reason="has a host of a release before 0.3.0")
def test_a_cluster_of_all_versions(hosts, appswitch_command, public):
    here, current, second, first = lab = hosts(4)
    use(second, Versions(appswitch_command, public, "0.2.0").released)
    use(first, Versions(appswitch_command, public).released)
    lab.up()
    names = {host: next(row["name"] for row in host.ask("members") if row["own"]) for host in lab}
    expected = {
        names[current]: set(capabilities.CURRENT),
        names[second]: set(capabilities.ADDED_IN_0_2),
        names[first]: set(),
    }

    def seen_by(host):
        with closing(Table(str(host.run_dir / "table"), readonly=True)) as table:
            return {name: table.policy.access().capabilities(name) for name in table.hosts() if table.relay(name)}

    def groups_only():
        return [row["name"] for row in second.cli("members", "-o", "json") if row["groups_only"]]

    wait_until(lambda: seen_by(here) == expected, lambda: f"{expected}, not {seen_by(here)}")
    wait_until(lambda: len(seen_by(second)) == 3, lambda: "0.2.0 to hear of all hosts")
    wait_until(lambda: groups_only() == [names[first]], lambda: f"only 0.1.0 without policy, not {groups_only()}")
