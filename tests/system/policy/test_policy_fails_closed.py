"""Typos, joins, restarts, failed writes and partitions never open the policy silently."""

import json
import os
import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from appswitch.switch.api import metrics
from support.policies import ALLOWED, DENIED, SERVE, apply, outcome, rule
from support.program import wait_until
from support.released import Versions, use
from system.policy.cluster import DENY, await_policy, own
from system.policy.fixtures import OWN, only
from system.policy.slow_load import slow_policy_load

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

NO_OUTSIDE = rule("deny", "", "outside = true")


def gauge(host, name):
    families = metrics.families(host.ask("status"), [], [], [])
    return next(family.samples[0].value for family in families if family.name == name)


def problems(host):
    return "\n".join(host.ask("status")["problems"])


def await_program_count(host, count):
    """The count travels with the services, so these would have arrived too."""
    wait_until(lambda: sum(row["programs"] for row in host.members()) == count, lambda: f"rows: {host.members()}")


@only(OWN)
def test_a_typo_is_refused_but_a_stored_one_decides_as_before(new_switch, udp_on, appswitch_command, public):
    switch, versions = new_switch(), Versions(appswitch_command, public)
    use(switch, versions.released)
    switch.up()
    apply(switch, DENY + rule("allow", "nme = 'x'") + rule("allow", "", "protocol = 'udp'"), "--allow-unknown-keys")
    switch.control("down", status=0)
    use(switch, versions.today)
    switch.up()
    udp_on(switch, "db")(SERVE)
    web, as_stored = udp_on(switch), (DENIED[0], ALLOWED[1])
    said = apply(switch, "defualt = 'deny'\n[[rules]]", status=1).stderr
    assert "p.toml:1:1: unknown key 'defualt': did you mean default?" in said
    assert "p.toml:2:3: unknown key 'rules': did you mean rule?" in said
    switch.control("policy", "check", str(switch.base / "p.toml"), status=1)
    assert outcome(web, "db") == as_stored
    assert 'replaces default = "deny"' in apply(switch, "defualt = 'deny'", "--allow-unknown-keys").stderr
    assert outcome(web, "db") == ALLOWED
    switch.cli("policy", "rollback")
    assert outcome(web, "db") == as_stored


@pytest.mark.not_in("owners", reason="counts the versions of the policy")
def test_a_host_carries_no_cluster_traffic_before_it_has_the_policy(hosts, udp_on):
    one, two = lab = hosts(2)
    one.up("--node-interface", "eth0", "--timings", "local")
    two.up()
    apply(one, NO_OUTSIDE)
    db, web = udp_on(one, "db"), udp_on(two, "web")
    db(SERVE)
    one.wait_service("db", count=2)
    with ThreadPoolExecutor() as pool, slow_policy_load(two):
        join = pool.submit(two.cli, "join", one.token(), "--timings", "local")
        await_program_count(two, 2)
        assert (two.services("db"), join.done()) == ([], False)
    join.result()
    with one.namespace.call(lambda: socket.create_server((one.address, 443), family=one.family)):
        assert web.errno(f"call('{one.address}', 443)") == "EACCES"
    two.wait_service("db", count=2)
    assert outcome(web, "db") == ALLOWED

    web.close()
    two.control("down", status=0)
    wait_until(lambda: one.members("left"), lambda: "a host to have left")
    assert "get it if they return" in apply(one, "default = 'allow'").stdout
    two.cut()
    two.up()
    web = udp_on(two, "web")
    web(SERVE)
    assert ("has not synced" in problems(two), gauge(two, "policy_synced")) == (True, 0)
    with slow_policy_load(two):
        os.kill(two.role("router"), signal.SIGKILL)  # its successor must hold the traffic too
        two.mend()
        lab.at_once(lambda host: await_program_count(host, 2))
        assert one.services("web") == two.services("db") == []
    one.wait_service("web", count=2)
    two.wait_service("db", count=2)
    assert own(two)["policy"] == own(one)["policy"]
    assert outcome(db, "web") == outcome(web, "db") == ALLOWED

    # With a member in reach, `up` itself waits for the policy.
    web.close()
    two.control("down", status=0)
    wait_until(lambda: one.members("left"), lambda: "a host to have left")
    apply(one, "".join(rule("deny", "", f"port = {port}") for port in range(1, 2000)))
    two.up()
    assert own(two)["policy"].startswith("3-")


def test_a_join_that_cannot_load_the_policy_fails_and_is_undone(hosts):
    one, two = hosts(2)
    one.up("--node-interface", "eth0")
    two.up()
    apply(one, DENY)
    with slow_policy_load(two):
        assert "must enforce the cluster's policy" in two.control("join", one.token(), status=1).stderr
    assert (two.ask("status")["cluster"], Path(f"{two.run_dir}.cluster").exists()) == (None, False)
    wait_until(lambda: one.members("left"), lambda: "the host to have left")
    two.cli("join", one.token())
    assert own(two)["policy"] == own(one)["policy"]


@pytest.mark.not_in("owners", reason="counts the versions of the policy")
@pytest.mark.not_in("secure", reason="needs an admin while the founder is down")
def test_a_failed_write_is_not_counted_is_shown_and_is_retried(hosts):
    one, two = lab = hosts(2)
    lab.up()
    obstacle = Path(f"{two.run_dir}.policy.new")
    obstacle.mkdir()
    said = apply(one, DENY, status=3)
    assert ("cannot save policy 1-" in said.stderr, "1 of 2" in said.stdout) == (True, True)
    assert "this host cannot save" in problems(two)
    assert f"host {own(two)['name']} cannot save" in problems(one)
    assert [gauge(host, "policy_error") for host in lab] == [0, 1]
    obstacle.rmdir()
    wait_until(lambda: "cannot save" not in problems(one), lambda: "the retry")
    lab.at_once(lambda host: host.kill())
    two.up()
    assert two.cli("policy", "show") == DENY
    assert "has not synced" in apply(two, DENY, status=3).stderr


@pytest.mark.not_in("owners", reason="counts the versions of the policy")
def test_a_conflict_is_reported_until_the_next_apply(hosts):
    one, two = lab = hosts(2)
    lab.up("--timings", "local")
    lab.split([one], [two])
    for _ in range(2):
        apply(two, "default = 'allow'", status=3)
    loser = json.loads(apply(one, DENY, "-o", "json", status=3).stdout)["id"]
    lab.heal()
    await_policy(lab, 2)
    two.control("down", status=0)
    two.up()
    message = f"{loser} was overruled by 2-"
    for host in lab:
        wait_until(lambda host=host: message in problems(host), lambda: "the conflict")
        assert gauge(host, "policy_conflicts") == 1
    assert message in one.control("doctor", "-o", "json", status=1).stdout
    assert any(message in row["detail"] for row in one.cli("events", "--kind", "policy", "-o", "json"))
    assert "1 (overruled)" in one.cli("policy", "history")
    lab.await_members()
    two.cli("policy", "rollback", loser)
    assert one.cli("policy", "show") == DENY
    assert [gauge(host, "policy_conflicts") for host in lab] == [0, 0]


@pytest.mark.parametrize("old_founder", [True, False])
@pytest.mark.not_in("secure", "owners", reason="counts the versions of the policy, which any host applies")
def test_policies_pass_to_and_from_the_previous_release(hosts, appswitch_command, public, old_founder):
    founder, joiner = lab = hosts(2)
    old, new = lab if old_founder else (joiner, founder)
    use(old, Versions(appswitch_command, public).released)
    founder.up("--node-interface", "eth0")
    apply(founder, "# 1")
    joiner.up("--join", founder.token())
    assert own(new)["policy"].startswith("1-")
    await_policy(lab, 1)
    assert "2 of 2" in apply(joiner, DENY).stdout
    assert (founder.cli("policy", "show"), gauge(new, "policy_conflicts")) == (DENY, 0)


def test_a_host_with_programs_on_standby_is_named_and_cuts_when_it_adopts_them(hosts, actor_on):
    one, two = lab = hosts(2)
    lab.up()
    db, web, name = actor_on(two, "db"), actor_on(two, "web"), own(two)["name"]
    db("ls = [listen(80), listen(81)]")
    web("ends = [call('db', 80), call('db', 81)]")
    db("ends = [take(l)[0] for l in ls]")
    one.wait_service("db", count=2)
    two.cli("down", "--force")
    wait_until(lambda: any(row["standby"] for row in one.members("left")), lambda: f"standby: {one.members()}")
    assert f"{name}: its switch is down" in one.control("stop", "web", status=1).stderr
    assert "no such program" in one.control("stop", "other", status=1).stderr
    assert f"{name}: its switch is down" in apply(one, rule("deny", "", "port = 80"), "--cut", status=3).stderr
    apply(one, rule("deny", "", "port = 80"))  # it must not cancel the cut
    two.up()
    wait_until(lambda: web.errno("ends[0].send(b'x')"), lambda: "the cut")
    assert (web("ends[1].send(b'x')"), db("ends[1].recv(1).decode()")) == (1, "x")


@pytest.mark.parametrize("state", ["failed", "left"])
def test_a_restarted_host_still_counts_a_member_that_may_have_programs(hosts, actor_on, state):
    one, two, failed, retired = lab = hosts(4)
    lab.up()
    name = own(failed)["name"]
    if state == "failed":
        failed.kill()
    else:
        actor_on(failed, "job")("1")
        failed.cli("down", "--force")
    for host in (one, two):
        wait_until(
            lambda host=host: any(row["standby"] == (state == "left") for row in host.members(state)),
            lambda: f"a host to have {state}",
        )
    two.cli("down")
    retired.cli("leave")
    wait_until(lambda: len(one.members("left") + one.members("failed")) == 3, lambda: "two hosts to have left")
    two.up()
    lab.await_members([one, two])
    assert json.loads(apply(two, DENY, "-o", "json", status=3).stdout)["missing"] == [name]
    assert f"hosts that do not answer: {name};" in problems(two)
