"""States, draining and balancing over hosts."""

import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from support.hosts import Host, Hosts
from support.modes import ORDINARY, Person
from support.released import Versions, use
from system.health.names import name_of
from system.health.pools import QUICK, Start, await_states, heard, restart, site, taught

pytestmark = pytest.mark.slow


def await_both(host: Host, name: str, *states: str) -> None:
    for port in (80, 700):
        await_states(host, name, *states, port=port)


@pytest.mark.extended
@pytest.mark.also_secure
def test_unhealthy_instances_are_skipped_on_all_hosts(pair: Hosts, actor_on: Start) -> None:
    options = ["--health", "http", "--balance", "spread", *QUICK]
    ill, _ = (site(actor_on(host, "web", options=options), str(host.number)) for host in pair)
    clients = {host: taught(actor_on(host)) for host in pair}
    for status, state, labels in ((503, "unhealthy", "2222"), (200, "up", "1122")):
        ill(f"site.status = {status}")
        for host, client in clients.items():
            await_both(host, "web", state, "up")
            assert heard(client, "web") == (labels, labels)


@pytest.mark.extended
def test_a_host_is_drained_and_a_name_stopped_from_elsewhere(pair: Hosts, actor_on: Start) -> None:
    one, two = pair
    far, client = site(actor_on(two, "shop"), "2"), taught(actor_on(one))
    await_both(one, "shop", "up")
    client("s = call('shop', 80); u = udp(); u.connect(('shop', 700)); talk(u, b'?')")
    one.cli("drain", "--host", name_of(two))
    later = site(actor_on(two, "shop"), "2")
    restart(two, "worker-0")
    await_both(one, "shop", "draining", "draining")
    assert client.errno("call('shop', 80)") == client("ask('shop', 700)") == "ECONNREFUSED"
    assert client("get(s) + talk(u, b'?')") == "22"
    one.cli("undrain", "--host", name_of(two))
    await_both(one, "shop", "up", "up")
    assert heard(client, "shop") == ("2222", "2222")
    near = site(actor_on(one, "shop"), "1")
    client("s.close()")
    assert [row["state"] for row in one.cli("stop", "shop", "-o", "json")] == ["ended"] * 3
    assert {server.program.wait() for server in (far, later, near)} == {-signal.SIGTERM}


@pytest.mark.extended
def test_a_rolling_replacement_on_another_host_loses_no_request(pair: Hosts, actor_on: Start) -> None:
    one, two = pair
    old, client = [site(actor_on(two, "roll"), label, "0.1") for label in "abc"], taught(actor_on(one))
    one.wait_service("roll", 80, 3)
    client("load = Load('roll')")
    for server in old:
        site(actor_on(two, "roll"), "n", "0.1")
        two.cli("stop", "--pid", str(server.pid))
    assert set(client("load.stop()")) == set("abcn")


@pytest.mark.extended
def test_clients_leave_their_own_hosts_instance_when_it_hangs(pair: Hosts, actor_on: Start) -> None:
    one, two = pair
    actor_on(one, "hang")("l = listen(80)")
    site(actor_on(two, "hang"), "2")
    client = taught(actor_on(one))
    client("waiting = call('hang', 80)")
    for host in pair:
        await_states(host, "hang", "stalled", "up")
    assert client("labels('hang', 4)") == "2222"


def test_least_connections_counts_those_to_other_hosts(pair: Hosts, actor_on: Start) -> None:
    one, two = pair
    site(actor_on(two, "least", options=["--balance", "least-connections"]), "2")
    one.wait_service("least", 80)
    client = taught(actor_on(one))
    client("first = [call('least', 80) for _ in range(8)]")
    site(actor_on(one, "least"), "1")
    client("second = [call('least', 80) for _ in range(6)]")
    assert client("''.join(map(get, second))") == "111111"


def test_an_instance_that_refused_is_not_retried_by_every_connect(pair: Hosts, actor_on: Start) -> None:
    one, two = pair
    for label in "ab":
        site(actor_on(two, "barred"), label)
    port = one.wait_service("barred", 80, 2)[0]["address"].rpartition(":")[2]
    two.namespace.drop(f"tcp dport {port}", verdict="reject with tcp reset")
    assert taught(actor_on(one))("labels('barred', 40)") == "b" * 40
    assert 0 < two.namespace.dropped() < 10
    two.namespace.pass_all()


@pytest.mark.extended
def test_the_released_version_reaches_stalled_but_not_drained_instances(
    hosts: Callable[..., Hosts], actor_on: Start, appswitch_command: Callable[[Person], Path], public: Path
) -> None:
    new, old = lab = hosts(2)
    use(old, Versions(appswitch_command, public).released)
    lab.up()
    server, client = actor_on(new, "web"), actor_on(old)
    server("l = listen(80); waiting = call('web', 80)")
    await_states(new, "web", "stalled")
    server("after = listen(81)")  # a host's changes arrive in their order
    old.wait_service("web", 81)
    assert client.errno("call('web', 80)") is None
    new.cli("drain", "web")
    server("later = listen(82)")
    old.wait_service("web", 82)
    assert client.errno("call('web', 80)") == "ECONNREFUSED"


@pytest.mark.security
@pytest.mark.not_in("user", reason="needs root beside another user")
def test_a_user_has_no_more_rights_on_another_host(hosts: Callable[..., Hosts], actor_on: Start) -> None:
    one, two = lab = hosts(2)
    lab.up("--socket-mode", "0666")
    actor_on(two, "roots")("l = listen(80)")
    actor_on(two, "mine", user=ORDINARY)("l = listen(80)")
    one.wait_service("mine")
    assert "a program of user 0" in one.control("stop", "roots", user=ORDINARY, status=1).stderr
    assert "only root" in one.control("drain", "--host", name_of(two), user=ORDINARY, status=1).stderr
    one.cli("drain", "mine", user=ORDINARY)
    assert {row["name"]: row["state"] for row in two.services()} == {"roots": "up", "mine": "draining"}
