"""A member says when it is broken, serves without its disk, and returns after an absence.

long_secure_health.py breaks every process in every way.
"""

import json
import os
import signal
from pathlib import Path

import pytest

from appswitch.control.paths import RunDir
from appswitch.features.kubernetes import monitor
from support.hosts import PATIENCE
from support.program import wait_until
from system.secure import using
from system.secure.breakable import STATE_DISK, Member, ask_api
from system.secure.using import refusal

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]


def probe(host):
    return monitor.check(RunDir(str(host.run_dir)))


def stuck_probe(host):
    health = probe(host)
    return health if health.state == monitor.STUCK else None


def test_a_broken_process_is_named(hosts, udp_on):
    member = Member(hosts, udp_on)
    host = member.host
    member.await_healthy()
    assert probe(host) == (monitor.UP, "", ())
    for role, way in (("worker-0", "stopped"), ("keeper", "without_descriptors"), ("supervisor", "stopped")):
        with getattr(member, way)(role) as cause:
            member.await_report(role, cause)
    with member.hung("relay") as cause:
        member.await_report("relay", cause)
        state, problem, stuck = probe(host)
        assert (state, cause in problem, stuck) == (monitor.STUCK, True, (host.role("relay"),))
    member.await_healthy()
    os.kill(relay := host.role("relay"), signal.SIGSTOP)
    monitor.kill_unresponsive(RunDir(str(host.run_dir)), wait_until(lambda: stuck_probe(host), host.describe))
    member.await_healthy()
    assert host.role("relay") != relay
    with member.killed("gateway") as cause:
        assert any(cause in problem for problem in host.ask("status")["problems"])


def test_a_router_that_cannot_start_is_a_problem_everywhere(hosts):
    admin, host = lab = hosts(2)
    using.secure(lab)
    wait_until(lambda: using.tunnel_state(host, admin) == "up", host.describe, PATIENCE)
    trust_file = Path(f"{host.run_dir}.trust")
    aside = trust_file.rename(host.base / "aside")
    assert "the router cannot start" in refusal(host, "up", "--upgrade")
    status = host.ask("status")
    assert any("with its keys is missing" in problem for problem in status["problems"])
    assert (status["health"]["live"], status["health"]["ready"]) == (True, False)
    assert [(row["state"], row["tunnel"]["state"]) for row in host.members()] == [
        ("unknown", "unknown"),
        ("failed", "unknown"),
    ]
    findings = json.loads(host.control("doctor", "-o", "json", status=1).stdout)
    assert [row["state"] for row in findings if "the router cannot start" in row["text"]] == ["problem"]
    assert not [row for row in findings if "the tunnel is up" in row["text"]]
    metrics = ask_api(host, "/metrics").splitlines()
    assert {'appswitch_process_up{role="router"} 0', "appswitch_ready 0", "appswitch_live 1"} <= set(metrics)
    state, problem, _ = probe(host)
    assert (state, "the router cannot start" in problem) == (monitor.UP, True)

    aside.rename(trust_file)
    host.up("--upgrade")
    assert set(host.ask("health")["processes"].values()) == {"serving"}
    lab.await_members()
    assert host.ask("status")["warnings"] == []
    admin.cli("leave", "--force")
    wait_until(lambda: host.ask("status")["warnings"], host.describe, PATIENCE)
    assert "has no admin" in host.cli("status")
    assert probe(host) == (monitor.UP, "", ())


def test_a_member_serves_without_its_disk(hosts, udp_on):
    member = Member(hosts, udp_on)
    admin, host = member.admin, member.host
    with host.read_only(STATE_DISK):
        member.kill("router")
        wait_until(lambda: host.ask("health")["processes"]["router"] == "serving", host.describe, PATIENCE)
        member.await_report("/var/lib/appswitch is read-only")
    with host.full(STATE_DISK):
        host.up("--upgrade")
        member.await_requests()
        host.power_off()
        host.up()
        using.server(udp_on, host, "after-reboot")
        using.await_reached(member.remote_client, "after-reboot")
        assert host.ask("health")["ready"]
        for words, status in ((("key", "add"), 3), (("trust", "rotate"), 1)):
            error = refusal(admin, *words, status=status)
            assert ("host h2 cannot save" in error, "No space left" in error) == (True, True), error
    wait_until(lambda: not host.ask("status")["problems"] + admin.ask("status")["problems"], host.describe, PATIENCE)


def test_only_a_host_that_was_removed_for_absence_returns_by_itself(hosts, udp_on):
    admin, host, witness = lab = hosts(3)
    using.found(admin)
    using.join(witness, admin.token())
    token = admin.cli("token", "--ephemeral", "--absence", "5s").strip()
    using.join(host, token)
    using.server(udp_on, host, "web")
    client = using.client(udp_on, admin)
    using.await_reached(client, "web")
    assert token not in Path(using.memory(host)).read_text()

    def be_absent():
        key = using.identity(host).host.key
        lab.split([admin, witness], [host])
        wait_until(lambda: using.identity(admin).ledger.is_removed(key), admin.describe, PATIENCE)

    be_absent()
    lab.heal()
    using.await_reached(client, "web")
    wait_until(lambda: not host.ask("status")["problems"], lambda: str(host.ask("status")), PATIENCE)

    be_absent()
    admin.cli("token", "revoke", token)
    lab.heal()
    wait_until(lambda: "the token is revoked" in str(host.ask("status")["problems"]), host.describe, PATIENCE)
    token = admin.cli("token", "--ephemeral", "--absence", "1h").strip()
    using.join(host, token)
    using.await_reached(client, "web")

    admin.cli("members", "remove", "h2", "--keep-token")
    wait_until(lambda: "was removed" in str(host.ask("status")["problems"]), host.describe, PATIENCE)
    assert "run `appswitch leave`" in refusal(host, "up", "--join", token)
    assert sorted(using.identity(admin).ledger.members) == ["h1", "h3"]
