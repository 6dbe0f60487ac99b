"""Tries the claims of the README and security.md about several hosts, with the kernel's WireGuard.

Most attempts are made in a cluster without encryption and in a secure one. An ordinary user runs the programs, and root
plays an attacker on a host or on the network. tests/system/secure has members that forge gossip and signatures.
"""

import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from appswitch.cluster.router import membership
from external.distro.cluster import GATEWAY_ADDRESS, OUTSIDE_ADDRESS, Cluster, Host
from external.distro.machine import Machine
from external.distro.users import FOLDER, NATIVE, RUN, SERVE
from system.secure.recordings import Recording
from system.secure.using import MARKER, has_marker, in_the_clear

PUBLISHED = 7400
APPLY_POLICY = """appswitch policy apply - <<<'default = "allow"'"""
ONLY_A_IS_A_GATEWAY = """
default = "allow"
[[owner]]
gateway = true
by = { host = "a" }
"""
ONLY_BOB = """
default = "deny"
[[rule]]
from = { user = "bob" }
action = "allow"
"""
#: These rules overwrite four bytes of each large packet's payload.
TAMPERING = """
table bridge tampering {
    chain packets {
        type filter hook forward priority 0
        ip length > 1100 @nh,2000,32 set 0x58585858
    }
}
"""


#: "secure" is first in both lists, so that pytest starts each cluster only once.
either_kind = pytest.mark.parametrize("cluster", ["secure", "unencrypted"], indirect=True)
only_secure = pytest.mark.parametrize("cluster", ["secure"], indirect=True)


@pytest.fixture(scope="module")
def cluster(booted: Machine, programs: None, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Return a cluster whose host `b` runs the servers `web` and `echo`."""
    with closing(Cluster(booted, is_secure=request.param == "secure")) as cluster:
        cluster.start()
        cluster.b.user.start(f"{RUN} --name web --expose {PUBLISHED}:80/udp --at gateways {SERVE} 0.0.0.0 80")
        cluster.b.user.start(f"{RUN} --name echo busybox nc -ll -p 7 -e cat")
        cluster.c.user("appswitch wait web:80 echo:7")
        yield cluster


def real_port(cluster: Cluster) -> tuple[str, int]:
    """Return the address and the port at which other hosts reach `echo`."""
    [row] = (row for row in json.loads(cluster.b.user("appswitch services -o json")) if row["name"] == "echo")
    address, port = row["address"].split(":")
    return address, int(port)


@pytest.fixture
def newcomer(cluster: Cluster) -> Iterator[Host]:
    """Return a host that may join the cluster, and that leaves it afterwards."""
    yield cluster.stranger
    cluster.stranger.root("appswitch leave --force")
    cluster.stranger.root("appswitch down --force", None)


# Ordinary users


@only_secure
def test_a_strict_part_reaches_only_what_it_needs_on_other_hosts(cluster: Cluster) -> None:
    users = {"db": cluster.a.user, "api": cluster.b.user, "web": cluster.c.user}
    for strict, database in (("false", 200), ("true", "EACCES")):
        try:
            for part, user in users.items():
                user(f"sed '/^strict/s/true/{strict}/' {FOLDER}/app.toml >app.toml; appswitch app up -d --only {part}")
            assert users["web"].result("outcomes") == [200, database]
        finally:
            for user in users.values():
                user("appswitch app down", None)


@only_secure
def test_only_tcp_to_another_host_uses_a_socket_of_the_host(cluster: Cluster) -> None:
    [host] = cluster.c.user.attempt(NATIVE, "namespace('127.0.0.1', 80, SOCK_DGRAM)")
    outcomes = {f"namespace('web', 80) == {host}": True, f"namespace('web', 80, SOCK_DGRAM) == {host}": False}
    cluster.c.user.expect(RUN, outcomes)


@either_kind
def test_a_host_answers_only_users_who_could_use_its_control_socket(cluster: Cluster) -> None:
    listing = "appswitch ps --all-hosts"
    assert "busybox" in cluster.c.user(listing)
    cluster.b.root(f"chmod g-rw {cluster.b.run_dir}/control.sock")
    try:
        refused = cluster.c.user(listing, None)
        assert "denies access" in refused
        assert "busybox" not in refused
        assert "busybox" in cluster.c.root(listing)
    finally:
        cluster.b.root(f"chmod g+rw {cluster.b.run_dir}/control.sock")


@either_kind
def test_only_128_connections_wait_for_a_header_and_only_for_10_seconds(cluster: Cluster) -> None:
    """An address that has sent a valid header has higher limits, and the server's own host never sends one."""
    outcomes = {
        f"len(silent := [connect{real_port(cluster)} for _ in range(140)])": 140,
        "closed_after(5, silent)": 140 - 128,
        "closed_after(11, silent)": 140,  # the 10 s begin after the 3 s of TCP_DEFER_ACCEPT
    }
    cluster.b.user.expect(NATIVE, outcomes)


@either_kind
def test_the_shared_key_tells_a_switch_from_its_hosts_users(cluster: Cluster) -> None:
    assert "Permission denied" in cluster.c.user(f"cat {cluster.c.run_dir}.cluster", 1)
    assert cluster.admits(cluster.c, "web", "ann@c", "keyless:ann@c") == [True, False]


# Gateways


@either_kind
def test_a_gateway_drops_datagrams_from_a_programs_address(cluster: Cluster) -> None:
    def send_from(address: str, port: int) -> str:
        return f"udp('{GATEWAY_ADDRESS}', {PUBLISHED}, source=('{address}', {port}))"

    address = "10.78.0.60"
    early, late, other = send_from(address, 5001), send_from(address, 5002), send_from(OUTSIDE_ADDRESS, 5003)
    cluster.outside.root(f"ip address add {address}/24 dev eth0")
    cluster.outside.user.expect(NATIVE, {early: "done"})
    cluster.c.user.start(f"{RUN} --name twin --ip {address} {SERVE} 0.0.0.0 80")
    cluster.a.user("appswitch wait twin")
    cluster.outside.user.expect(NATIVE, {early: "timed out", late: "timed out", other: "done"})
    assert json.loads(cluster.a.user("appswitch status -o json"))["counters"]["spoofed"] == 2


@either_kind
def test_an_egress_gateway_serves_only_members(cluster: Cluster) -> None:
    site = f"{OUTSIDE_ADDRESS}:8000"
    cluster.outside.user.start(f"{SERVE} 0.0.0.0 8000")
    cluster.outside.user.wait(f"curl -sf {site}")
    cluster.c.user(f"{RUN} --egress gateway curl -sSf {site}")
    assert cluster.admits(cluster.c, site, "ann@c") == [True]
    cluster.stranger.root("ip route replace default via 10.77.0.1")
    assert cluster.admits(cluster.stranger, site, "keyless:ann@c", "ann@c") == [False, not cluster.is_secure]


# An attacker on the network


@either_kind
def test_a_recording_reveals_nothing_even_with_the_admins_keys(cluster: Cluster, tmp_path: Path) -> None:
    assert bool(cluster.a.root("ip link show type wireguard")) == cluster.is_secure
    cluster.c.user.expect(RUN, {f"echo('echo', 7, b'{MARKER}')": True})
    saved = tmp_path / "cluster.json"
    saved.touch(0o600)
    saved.write_text(cluster.a.root(f"cat {cluster.a.run_dir}.cluster"))
    packets = cluster.packets()
    assert has_marker(packets) != cluster.is_secure
    assert bool(Recording.of(packets).gossip(membership.load(str(saved)))) != cluster.is_secure
    assert bool(in_the_clear(packets)) != cluster.is_secure


@either_kind
def test_changed_packets_do_not_arrive(cluster: Cluster) -> None:
    is_unchanged = "echo('echo', 7, bytes(1100))"
    cluster.c.user.expect(RUN, {is_unchanged: True})
    cluster.lan.root(f"nft -f - <<<'{TAMPERING}'")
    try:
        [outcome] = cluster.c.user.attempt(RUN, is_unchanged)
    finally:
        cluster.lan.root("nft delete table bridge tampering")
    # The data can still arrive intact, if the tunnel lowers its MTU in time.
    assert outcome in (("timed out", True) if cluster.is_secure else (False,))


@either_kind
def test_nothing_is_injected_even_with_the_shared_key(cluster: Cluster) -> None:
    cluster.stranger.root("ip route replace default via 10.77.0.2")
    assert cluster.admits(cluster.stranger, "web", "ann@c") == [not cluster.is_secure]


# An attacker who controls a member


@either_kind
def test_a_member_speaks_only_for_its_own_clients(cluster: Cluster) -> None:
    assert cluster.admits(cluster.c, "web", "ann@c", "ann@a") == [True, not cluster.is_secure]


@only_secure
def test_only_a_permitted_gateway_brings_outside_clients(cluster: Cluster) -> None:
    assert cluster.admits(cluster.c, "web", "outside") == [True]
    with cluster.policy(ONLY_A_IS_A_GATEWAY):
        assert cluster.admits(cluster.c, "web", "outside") == [False]
        assert cluster.admits(cluster.a, "web", "outside") == [True]


@only_secure
def test_a_clients_user_is_only_what_its_host_reports(cluster: Cluster) -> None:
    with cluster.policy(ONLY_BOB):
        assert cluster.admits(cluster.c, "web", "ann@c", "bob@c") == [False, True]


@either_kind
def test_only_an_admin_changes_the_policy_stops_programs_and_admits_hosts(cluster: Cluster) -> None:
    cluster.b.root.start(f"{RUN} --name victim {SERVE} 0.0.0.0 80")
    cluster.c.root("appswitch wait victim")
    for command in (APPLY_POLICY, "appswitch stop victim", "appswitch token"):
        if cluster.is_secure:
            assert "only an admin" in cluster.c.root(command, 1)
            cluster.a.root(command)
        else:
            cluster.c.root(command)
    assert "victim" not in cluster.b.root("appswitch ps")
    cluster.a.root("appswitch policy rollback 0")


@only_secure
def test_only_an_admin_holds_the_authority(cluster: Cluster) -> None:
    secret = json.loads(cluster.a.root(f"cat {cluster.a.run_dir}.trust"))["authority_secret"]
    assert secret not in cluster.c.root(f"cat {cluster.c.run_dir}.trust")
    export = "appswitch trust export -"
    assert "PRIVATE KEY" in cluster.a.root(export)
    for user in (cluster.c.root, cluster.a.user):
        assert "PRIVATE KEY" not in user(export, 1)


# Tokens, removed hosts and former admins


@only_secure
def test_a_token_does_not_give_the_name_of_a_member(cluster: Cluster, newcomer: Host) -> None:
    join = f"--join {cluster.token()}"
    assert "belongs to another host" in newcomer.up(join, 1, name="b")
    newcomer.up(join, name="free")


@only_secure
def test_a_removed_host_cannot_return_with_its_keys(cluster: Cluster, newcomer: Host) -> None:
    newcomer.up(f"--join {cluster.token()}")
    newcomer.root("appswitch down; appswitch up; appswitch wait web")
    assert cluster.admits(newcomer, "web", "ann@stranger") == [True]
    newcomer.root("appswitch down")
    assert "only an admin" in cluster.c.root("appswitch members remove stranger", 1)
    cluster.a.root("appswitch members remove stranger")
    assert "was removed" in newcomer.up(status=1)


@only_secure
def test_a_rotation_leaves_a_former_admin_the_rights_of_a_member(cluster: Cluster) -> None:
    authority = cluster.a.root("appswitch trust export -")
    become_admin = f"appswitch trust import - <<<'{authority}'"
    cluster.c.root(f"{become_admin}; {APPLY_POLICY}; appswitch policy rollback 0")
    cluster.a.root("appswitch trust rotate")
    assert "has replaced" in cluster.c.root(become_admin, 1)
    assert "only an admin" in cluster.c.root(APPLY_POLICY, 1)
    assert cluster.admits(cluster.c, "web", "ann@c") == [True]
