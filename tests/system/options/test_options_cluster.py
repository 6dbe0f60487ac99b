"""Options that concern a cluster have their effect."""

import base64
import json
import socket
from contextlib import closing

import pytest

from support import modes
from support.hosts import Hosts, real_address
from support.program import DEADLINE, wait_until
from system.secure import using
from system.secure.tunnels import await_tunnel, can_connect, inner

pytestmark = pytest.mark.slow

SERF_KEY = base64.b64encode(bytes(16)).decode()


@pytest.fixture(scope="module")
def pair(appswitch_command):
    """Two members with several settings. Host `a` got them from `up`, and host `b` from `join`."""
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    with closing(Hosts(2, appswitch_command)) as lab:
        a, b = lab
        gateway = "--gateway", "eth0", "--gateway-connections", "2"
        own = "--node-interface", "eth0", "--node-name", "a", "--gossip-port", "7001", "--port-range", "40000-40009"
        a.up(*own, "--timings", "wan", *gateway, *using.LEAN)
        b.up(*using.LEAN)
        (file := b.base / "settings.toml").write_text('node-name = "b"\n')
        own = "--config", str(file), "--gossip-port", "7002", "--port-range", "41000-41009", "--timings", "wan"
        b.cli("join", a.token(), *own)
        lab.await_members()
        yield lab


def test_up_and_join_apply_the_members_settings(pair, actor_on):
    for host, name, gossip, first in zip(pair, "ab", (7001, 7002), (40000, 41000), strict=True):
        actor_on(host, f"on-{name}")("greet(listen(80), 'hello')")
        [row] = pair[0].wait_service(f"on-{name}")
        assert (row["host"], real_address(row)[1] in range(first, first + 10)) == (name, True)
        assert can_connect(host, (host.address, gossip))
        assert json.loads((host.base / "run.cluster").read_text())["timings"] == "wan"


def test_join_chooses_the_interface_and_meets_serfs_members(hosts):
    seed, joiner, other = hosts(3, networks=2)
    seed.up("--node-interface", "eth1", *using.LEAN)
    other.up("--node-interface", "eth1", "--node-name", "other", "--serf", SERF_KEY, "--serf-port", "7101", *using.LEAN)
    joiner.up(*using.LEAN)
    assert "eth9" in joiner.control("join", seed.token(), "--node-interface", "eth9", status=1).stderr
    serf = "--serf", SERF_KEY, "--serf-port", "7102", "--serf-join", f"{other.addresses[1]}:7101"
    joiner.cli("join", seed.token(), "--node-interface", "eth1", *serf)
    wait_until(lambda: "other" in joiner.cli("members"), joiner.describe)
    assert can_connect(joiner, (joiner.addresses[1], 7102))


def test_all_hosts_and_this_host_choose_whose_rows_are_shown(pair, actor_on):
    a, b = pair
    actor_on(b, "db")("greet(listen(80), 'hello')")
    assert actor_on(b, "client")("outcome('db', 80)") == "hello"
    for command, name in (("ps", "client"), ("flows", "client"), ("top", "db")):
        wait_until(lambda words=(command, "--all-hosts"), name=name: name in a.cli(*words), a.describe)
    assert "client" not in a.cli("ps") + a.cli("flows")
    loads = (a.cli("top", *option, "--seconds", "3600", "-o", "json")["services"] for option in ((), ("--all-hosts",)))
    assert [sum(row["connects"] for row in rows if row["name"] == "db") for rows in loads] == [0, 1]
    for option, expected in (((), {"a", "b"}), (("--this-host",), {"a"})):
        assert {row["host"] for row in a.cli("events", *option, "-o", "json")} == expected


def test_tag_and_stop_act_only_on_the_named_host(pair):
    here, there = (host.run(["sh", "-c", "echo ready; exec sleep infinity"], name="job") for host in pair)
    for program in (here, there):
        program.wait_output("ready")
    pair[0].cli("tag", "job", "chosen=yes", "--host", "b")
    assert ["chosen=yes" in host.cli("ps") for host in pair] == [False, True]
    pair[0].cli("stop", "job", "--host", "b")
    assert (there.wait() != 0, here.returncode) == (True, None)


def test_force_exports_a_singleton_that_another_host_has(pair, folder_on):
    first, second = (folder_on(host, "shop", 'db = { run = "SERVE 0.0.0.0:5432", singleton = true }') for host in pair)
    first.app("up", "-d", "--only", "db")
    pair[1].wait_service("shop")
    export = "export", "systemd", "--only", "db", "--to", "units", "--user", "daemon"
    assert "is a singleton" in second.app(*export, status=1).stderr
    second.app(*export, "--force")
    assert "\nUser=daemon\n" in (second.path / "units/shop-db.service").read_text()


@pytest.mark.security
def test_a_gateway_carries_no_more_connections_than_its_limit(pair, actor_on):
    def connect():
        return b.namespace.call(lambda: socket.create_connection((a.address, 8080), DEADLINE))

    a, b = pair
    server = actor_on(b, "web", options=["--expose", "8080:80", "--at", "gateways"])
    server("listener = listen(80)")
    wait_until(lambda: "8080" in a.namespace.do("ss", "-Hltn"), a.describe)
    with connect() as first, connect() as second:
        server("held = take(listener)[0], take(listener)[0]; [sock.send(b'x') for sock in held]")
        assert (first.recv(1), second.recv(1)) == (b"x", b"x")  # a connection without data would make room
        with pytest.raises(ConnectionResetError), connect() as third:
            third.recv(1)


def test_force_changes_keys_although_a_host_is_not_ready(hosts):
    one, two = lab = hosts(2)
    lab.up("--timings", "local", *using.LEAN)
    [old] = (row["key"] for row in one.cli("key", "list", "-o", "json"))
    two.cut()
    added = one.control("key", "add", "-o", "json", status=3).stdout
    [new] = {row["key"] for row in json.loads(added)} - {old}
    one.control("key", "use", new, "--force", status=3)
    one.control("key", "remove", old, status=1)
    one.control("key", "remove", old, "--force", status=3)
    assert [row["key"] for row in json.loads(one.control("key", "list", "-o", "json").stdout)] == [new]


@pytest.mark.security
def test_join_applies_the_settings_of_a_secure_cluster(hosts):
    admin, member, plain = lab = hosts(3)
    using.found(admin, "--tunnel-range", "10.200.0.0/16")
    plain.up("--node-interface", "eth0", *using.LEAN)
    member.up(*using.LEAN)
    assert "is not secure" in member.control("join", plain.token(), "--secure", status=1).stderr
    token = admin.token()
    assert "10.200.0.0/16" in member.control("join", token, "--tunnel-range", "10.201.0.0/16", status=1).stderr
    member.cli("join", token, "--secure", "--node-name", "h2", "--tunnel-mtu", "1200", "--tunnel-ports", "all")
    lab.await_members([admin, member])
    await_tunnel(admin, member, mtu=1200)
    for client, server, is_open in ((admin, member, True), (member, admin, False)):
        with server.namespace.call(lambda: socket.create_server(("", 9000))):
            assert can_connect(client, (inner(server), 9000)) == is_open

    entries = admin.cli("audit", "--since", "1h", "-o", "json")
    assert len(entries) > 1
    assert admin.cli("audit", "--last", "1", "-o", "json") == entries[-1:]
    assert admin.cli("audit", "--since", "0", "-o", "json") == []
