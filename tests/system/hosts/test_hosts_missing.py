"""Hosts keep looking for each other, however long they have been apart, until they are told to stop."""

import json
import shutil

import pytest

from support.hosts import PATIENCE
from support.program import wait_until
from support.released import Versions, use

pytestmark = pytest.mark.extended

#: A sitecustomize.py with which gossip forgets a host after a second in place of a day.
SHORT_DAY = """
from appswitch.cluster.gossip import settings
object.__setattr__(settings.LOCAL, "forget_dead", 1.0)
"""


@pytest.fixture
def short_day(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(SHORT_DAY)
    return {"PYTHONPATH": str(tmp_path)}


def start(lab, *options):
    first, *others = lab
    first.up("--node-interface", "eth0", "--node-name", "h1", "--timings", "local", *options)
    token = first.token()
    lab.at_once(lambda host: host.up("--join", token, "--node-name", f"h{host.number}", "--timings", "local"), others)
    lab.await_members()


def await_missing(host, *names):
    wait_until(lambda: host.ask("status")["cluster"]["missing"] == list(names), host.describe, PATIENCE)


def power_off(host):
    host.kill()
    shutil.rmtree(host.run_dir)


@pytest.mark.parametrize(("family", "options"), [(6, ()), (4, ("--secure",))], ids=["ipv6", "secure"])
def test_a_partition_heals_after_gossip_has_forgotten_the_other_side(hosts, short_day, family, options):
    one, two = lab = hosts(2, env=short_day, family=family)
    start(lab, *options)
    lab.split([one], [two])
    await_missing(one, "h2")
    await_missing(two, "h1")
    assert [row["name"] for row in one.members()] == ["h1"]
    for command in ("status", "doctor"):
        assert "for over a day: h2;" in " ".join(one.control(command).stdout.split())
    assert one.ask("status")["health"]["ready"]
    lab.heal()
    lab.await_members()
    await_missing(one)

    lab.split([one], [two])
    await_missing(one, "h2")
    one.cli("members", "remove", "h2")
    await_missing(one)


@pytest.mark.not_in("secure", reason="checks how an unencrypted cluster removes and finds members")
def test_all_members_forget_a_host_that_is_removed_or_leaves(hosts, short_day):
    one, two, three = lab = hosts(3, env=short_day)
    start(lab)
    assert "`appswitch leave`" in one.control("members", "remove", "h3", status=1).stderr
    assert "no host is named h4" in one.control("members", "remove", "h4", status=1).stderr
    power_off(three)
    for host in (one, two):
        await_missing(host, "h3")
    two.up("--upgrade")
    assert "h3" in two.ask("status")["cluster"]["missing"]
    one.cli("members", "remove", "h3")
    await_missing(two)
    lab.await_members([one, two])
    two.cli("leave")
    wait_until(lambda: len(one.members()) == 1, one.describe)
    await_missing(one)


@pytest.mark.not_in("secure", reason="checks how an unencrypted cluster removes and finds members")
def test_a_removal_reaches_a_returning_host_although_its_author_has_gone(hosts, short_day):
    one, two, three, four = lab = hosts(4, env=short_day)
    start(lab)
    power_off(four)
    for host in (one, two, three):
        await_missing(host, "h4")
    three.cli("down")
    one.cli("members", "remove", "h4")
    await_missing(two)
    one.cli("down")
    three.up()
    lab.await_members([two, three])
    wait_until(lambda: "h4" not in three.ask("status")["cluster"]["missing"], three.describe)


@pytest.mark.not_in("secure", reason="needs an admin while the founder is down")
def test_a_host_finds_a_released_member_although_all_its_seeds_stay_off(hosts, appswitch_command, public):
    """The released version has also written the saved membership."""
    one, two, three = lab = hosts(3)
    for host in lab:
        use(host, Versions(appswitch_command, public).released)
    start(lab)
    files = [host.base / "run.cluster" for host in (two, three)]
    wait_until(lambda: all(len(json.loads(file.read_text())["peers"]) == 2 for file in files), two.describe)
    lab.at_once(power_off)
    for file in files:  # as in a larger cluster, whose hosts all have its oldest members as seeds
        file.write_text(json.dumps(json.loads(file.read_text()) | {"seeds": [[one.address, 7942]]}))
    use(two, appswitch_command)
    lab.at_once(lambda host: host.up(), [two, three])
    lab.await_members([two, three])
    two.cli("members", "remove", "h1")
    assert [row["name"] for row in two.members()] == ["h2", "h3"]


@pytest.mark.not_in("secure", reason="checks how an unencrypted cluster removes and finds members")
def test_a_removal_during_a_partition_makes_the_other_side_drop_no_neighbour(hosts):
    one, two, three = lab = hosts(3)
    start(lab)
    lab.split([one], [two, three])
    wait_until(lambda: len(one.members("failed")) == 2, one.describe, PATIENCE)
    one.cli("members", "remove", "h2", "h3")
    assert [row["name"] for row in one.members()] == ["h1"]  # gossip would spread any verdict that it still has
    wait_until(lambda: two.members("failed"), two.describe, PATIENCE)
    lab.heal()
    lab.await_members()
    assert ") left" not in two.describe() + three.describe()


@pytest.mark.not_in("ipv6", reason="exchanges IPv4 addresses")
def test_secure_hosts_merge_after_they_have_taken_each_others_addresses(hosts):
    lab = hosts(3, family=4)
    start(lab, "--secure")
    lab.at_once(power_off)
    for host in lab:
        host.namespace.ip("addr flush dev eth0")
        host.namespace.ip(f"addr add 10.77.0.{host.number % 3 + 1}/24 dev eth0")
        host.namespace.ip("neigh flush all")
    for host in lab:  # the second starts while the only address at which it could find another member is silent
        host.up()
    lab.await_members()
