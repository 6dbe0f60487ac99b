"""An application on several hosts: what each host starts, refuses and shows."""

import json
from pathlib import Path

import pytest

from appswitch.control.requests import GetApp, GetPartHosts
from support import released
from support.hosts import PATIENCE
from support.program import wait_until
from system.app.fixtures import folder_on
from system.hosts.conftest import hosts

__all__ = ["folder_on", "hosts"]

pytestmark = pytest.mark.slow
REMEMBERED, RUNNING = GetPartHosts(names=["shop"]), GetApp(file="", names=["shop"])
SHOP = """
    [db]
    run = "SERVE 6379"
    singleton = true
    [jobs]
    run = "sleep 1000"
    ready = "start"
    [web]
    run = "SERVE 80"
    instances = 1
    [mail]
    run = "SERVE 25"
"""


def cluster(hosts, count):
    lab = hosts(count)
    lab[0].up("--node-interface", "eth0", "--node-name", "a")
    lab[1].up("--join", lab[0].token(), "--node-name", "b")
    return lab


def await_part(host, label, other):
    def is_known():
        return [label, other] in host.request(RUNNING)["parts"]

    wait_until(is_known, lambda: f"{label} on {other}")


def everywhere(folder):
    rows = json.loads(folder.app("ps", "--all-hosts", "-o", "json").stdout)
    return {(row["part"], row["host"]): row["state"] for row in rows}


@pytest.mark.extended
def test_each_host_keeps_to_its_parts_and_shows_all(hosts, folder_on):
    lab = cluster(hosts, 2)
    a, b = (folder_on(host, "shop", SHOP) for host in lab)
    a.app("up", "-d", "--only", "web")
    assert "warning" not in b.app("up", "-d", "--only", "db", "jobs", "web").stderr
    lab.await_same_tables()
    await_part(lab[0], "shop/jobs", "b")
    assert everywhere(a) == {
        ("db", "b"): "ready",
        ("jobs", "b"): "running",
        ("web", "a"): "ready",
        ("web", "b"): "ready",
        ("mail", None): "missing",
    }
    assert list(a.ps()) == ["web"]
    assert ["db", "b", "ready"] in [line.split()[:3] for line in a.app("ps").stdout.splitlines()]
    assert ("jobs", "b") in {(row["part"], row["host"]) for row in lab[0].cli("ps", "--all-hosts", "-o", "json")}
    for command in ("logs", "down"):
        assert "jobs runs on b" in a.app(command, "jobs").stderr

    refusal = a.app("up", "-d", "--only", "db", status=1).stderr
    assert all(words in refusal for words in ("already runs on b", "--force", "no lock"))
    assert "jobs already runs on b, so its clients" in a.app("up", "-d", "--only", "jobs", "--force").stderr
    a.app("down", "web")
    a.app("down")
    assert "only this host's parts start: jobs " in a.app("up", "-d").stderr

    b.app("down", "db")
    a.app("up", "-d", "--only", "db")
    await_part(lab[1], "shop/db", "a")
    b.app("up", "-d", "--only", "db", "--force")
    assert "db is a singleton, but runs on a and b" in b.app("ps").stderr
    assert "more than once: shop/db (on a, b)" in str(lab[1].ask("status")["problems"])


@pytest.mark.extended
def test_ps_reports_an_exclusive_port_that_parts_hold_on_different_hosts(hosts, folder_on, python):
    lab = cluster(hosts, 2)
    run = f'run = "{python} {Path(__file__).with_name("src")}/first_free_port.py 29400 reuse"\nready = "listen"'
    a, b = (folder_on(host, "shop", f"[one]\n{run}\n[two]\n{run}") for host in lab)
    a.app("up", "-d", "--only", "one")
    lab[1].wait_service("shop", 29400)
    assert "so they share its connections" in b.app("up", "-d", "--only", "two").stderr
    lab.await_same_tables(lambda rows: len(rows) == 2)
    listed = a.app("ps", "--all-hosts", "-o", "json")
    assert listed.stderr.count("shop/one on a and shop/two on b each hold port 29400") == 1
    assert [row["detail"] for row in json.loads(listed.stdout)] == ["another part also holds port 29400"] * 2


@pytest.mark.extended
@pytest.mark.parametrize(("key", "ports"), [("", {29400, 29401}), ("exclusive-ports = false", {29400})])
def test_a_part_finds_another_hosts_port_in_use(hosts, folder_on, python, key, ports):
    lab = cluster(hosts, 2)
    run = f'run = "{python} {Path(__file__).with_name("src")}/first_free_port.py 29400"\nready = "listen"'
    text = f"{key}\n[one]\ninstances = 1\n{run}\n[two]\n{run}"
    a, b = (folder_on(host, "shop", text) for host in lab)
    a.app("up", "-d", "--only", "one")
    lab[1].wait_service("shop", 29400)
    b.app("up", "-d", "--only", "one")  # instances of one part always share
    assert {row["port"] for row in lab[1].services("shop")} == {29400}
    b.app("down", "one")
    errors = b.app("up", "-d", "--only", "two").stderr
    assert {row["port"] for row in lab[1].services("shop")} == ports
    assert "share its connections" not in errors


@pytest.mark.extended
def test_an_absent_host_keeps_its_singleton(hosts, folder_on):
    lab = cluster(hosts, 3)
    a, b, c = (folder_on(host, "shop", SHOP) for host in lab)
    a.app("up", "-d", "--only", "web")
    unit = b.start("up", "--only", "db")
    wait_until(lambda: lab[0].request(REMEMBERED)["singletons"], lambda: "the assignment")
    assert unit.terminate() == 0  # as in a shutdown, the part ends before its switch
    lab[1].cli("down")
    a.app("down")
    lab[0].cli("down")
    lab[0].up()
    assert "only this host's parts start: web " in a.app("up", "-d").stderr

    lab[2].up("--join", lab[0].token(), "--node-name", "c")  # it has never met b
    wait_until(lambda: lab[2].request(REMEMBERED)["singletons"], lambda: "the assignment", PATIENCE)
    assert "b had it when" in c.app("up", "-d", "--only", "db", status=1).stderr
    c.app("up", "-d", "--only", "db", "--force")
    lab[1].up()
    wait_until(lambda: lab[1].request(REMEMBERED)["singletons"], lambda: "the new host", PATIENCE)
    assert "db is a singleton" in b.app("exec", "db", status=125).stderr


@pytest.mark.extended
def test_a_lone_host_starts_everything_and_the_set_can_be_forgotten(hosts, folder_on):
    lab = cluster(hosts, 2)
    a, b = (folder_on(host, "shop", SHOP) for host in lab)
    a.app("up", "-d", "--only", "web")
    a.app("up", "-d")
    assert len(a.ps()) == 4
    a.app("down", "db")
    b.app("up", "-d", "--only", "db")
    await_part(lab[0], "shop/db", "b")
    a.app("down")
    b.app("down")
    wait_until(lambda: not lab[0].request(RUNNING)["hosts"], lambda: "the name's end")
    a.app("run", "true")
    a.app("restart")
    assert a.events("started").count("db") == 1
    a.app("up", "-d", "--forget-parts")
    assert a.ps()["db"]["state"] == "ready"
    assert "only this host's" not in a.app("up", "-d").stderr


@pytest.mark.extended
@pytest.mark.not_in("user", reason="asks the switch about root's own applications")
def test_beside_and_after_a_released_version(hosts, folder_on, appswitch_command, public):
    lab = hosts(2)
    released.use(lab[1], released.Versions(appswitch_command, public).released)
    lab[0].up("--node-interface", "eth0", "--node-name", "a")
    lab[1].up("--join", lab[0].token(), "--node-name", "b")
    a, b = (folder_on(host, "shop", SHOP.replace("singleton = true", "")) for host in lab)
    a.app("up", "-d", "--only", "web")
    b.app("up", "-d", "--only", "db", "jobs")
    lab.await_same_tables()
    assert everywhere(a).items() >= {("db", "b"): "ready", ("jobs", "b"): "running"}.items()
    assert lab[0].request(REMEMBERED)["seen"]
    assert "db already runs on b" in a.app("up", "-d", "--only", "db", status=1).stderr

    released.use(lab[1], appswitch_command)
    assert ("web", "a") in everywhere(b)
    lab[1].up("--upgrade")
    b.app("down")
    assert "only this host's parts start: db, jobs " in b.app("up", "-d").stderr


@pytest.mark.security
def test_a_second_host_refuses_a_part_that_may_not_run_twice(hosts, folder_on):
    lab = cluster(hosts, 2)
    a, b = (folder_on(host, "shop", SHOP) for host in lab)
    b.app("up", "-d", "--only", "jobs", "web")
    await_part(lab[0], "shop/jobs", "b")
    refusal = a.app("up", "-d", "--only", "jobs", status=1).stderr
    assert all(words in refusal for words in ("jobs already runs on b", "`instances`", "--force"))
    assert a.parts_left() == []
    a.app("up", "-d", "--only", "jobs", "--force")
    a.app("down")
    a.app("up", "-d", "--only", "jobs", "web")  # this host remembers the first, and the second has instances
