"""Hosts whose releases are more than one apart refuse each other, and say what to upgrade."""

import pytest

from appswitch.util import release
from support.constants import environment_with
from support.policies import apply, rule
from support.program import wait_until
from support.released import Versions, use
from system.policy.cluster import DENY
from system.secure.using import LEAN, found, join, name_of

pytestmark = [
    pytest.mark.slow,
    pytest.mark.security,
    pytest.mark.not_in("secure", "owners", "user", "restart", reason="chooses its own clusters, policy and releases"),
]

ADVICE = "too old to share a cluster with this release (h3): upgrade them to 0.9.0 first"


@pytest.fixture
def previous(appswitch_command, public):
    return Versions(appswitch_command, public).released


@pytest.fixture
def too_old(appswitch_command, public):
    return Versions(appswitch_command, public, too_old=True).released


def found_plain(host):
    host.up("--node-interface", "eth0", "--node-name", name_of(host), *LEAN)


def refused_join(host, token, **options):
    return host.control("up", "--join", token, "--node-name", name_of(host), *LEAN, status=1, **options).stderr


@pytest.mark.parametrize("create", [found_plain, found], ids=["plain", "secure"])
def test_an_older_host_cannot_join_until_it_has_the_previous_release(hosts, too_old, previous, create):
    today, old = lab = hosts(2)
    create(today)
    token = today.token()
    use(old, too_old)
    refusal = "host h2 is too old for this cluster: upgrade it to 0.9.0 first"
    assert refusal in refused_join(old, token)
    assert refusal in today.cli("logs")
    assert [row["name"] for row in today.members()] == ["h1"]
    use(old, previous)
    join(old, token)
    lab.await_members()


def test_a_much_newer_host_cannot_join(hosts, tmp_path):
    today, new = hosts(2)
    found_plain(today)
    said = refused_join(new, today.token(), env=environment_with(tmp_path, {"util.release.NUMBER": release.NUMBER + 2}))
    assert "host h2 is more than one release newer than this cluster: upgrade the cluster" in said
    assert "token" not in said


def test_an_older_member_prevents_joins_and_upgrades_and_gets_no_traffic(
    hosts, udp_on, appswitch_command, too_old, previous
):
    bridge, today, old = lab = hosts(3)
    use(bridge, previous)
    use(old, too_old)
    found_plain(bridge)
    token = bridge.token()
    join(old, token)
    ours, theirs = udp_on(bridge, "kept"), udp_on(old, "theirs")
    serve = "greet(listen(80), 'hello'); echo(udp(700))"
    for server in (ours, theirs):
        server(serve)

    def reach(client, name):
        return client(f"outcome_of(lambda: read_all(call('{name}', 80))), ask('{name}', 700)")

    # A join and an upgrade change nothing.
    assert ADVICE in refused_join(today, token)
    wait_until(lambda: len(bridge.members("left")) == 1, bridge.describe)
    supervisor = bridge.role("supervisor")
    use(bridge, appswitch_command)
    assert ADVICE in bridge.control("up", "--upgrade", status=1).stderr
    use(bridge, previous)
    assert bridge.role("supervisor") == supervisor
    old.wait_service("kept", count=2)
    assert reach(theirs, "kept") == ["hello", "?"]

    # The older host returns after the join, and the previous release lets it in.
    old.cli("down", "--force")
    wait_until(lambda: len(bridge.members("left")) == 2, bridge.describe)
    join(today, token)
    ours = udp_on(today, "ours")
    ours(serve)
    old.up()
    lab.await_members()
    wait_until(lambda: ADVICE in str(today.ask("status")["problems"]), today.describe)
    listed = today.control("members", status=0)
    assert ("alive,incompatible" in listed.stdout, ADVICE in listed.stderr) == (True, True)
    assert "runs an incompatible release" in today.control("flows", "--all-hosts", status=0).stderr
    old.wait_service("ours", count=2)
    bridge.wait_service("theirs", count=2)
    assert not {"hello", "?"} & set(reach(theirs, "ours"))
    assert "runs an incompatible release" in today.ask("denials")[-1]["rule"]
    wait_until(lambda: [row["programs"] for row in today.members() if row["name"] == "h3"] == [1], today.describe)
    assert today.services("theirs") == []
    assert reach(ours, "kept") == ["hello", "?"]
    assert "host h3 runs an incompatible release" in apply(today, DENY + rule("allow"), status=3).stderr

    # This host can restart beside it, but does not rely on it for the cluster's policy.
    for host in (bridge, today):
        host.cli("down", "--force")
    join(today, old.token())
    wait_until(lambda: ADVICE in str(today.ask("status")["problems"]), today.describe)
    assert not today.ask("status")["policy"]["synced"]

    # Once it has the previous release, it is a member like any other.
    use(old, previous)
    old.up("--upgrade")
    today.wait_service("theirs", count=2)
    assert reach(ours, "theirs") == ["hello", "?"]
    wait_until(lambda: reach(theirs, "ours") == ["hello", "?"], today.describe)
    assert "too old" not in str(today.ask("status")["problems"])
