"""One file on several hosts, over a link with delay."""

import os
import signal

import pytest

from support.delay import slow_link
from support.program import wait_until
from system.app.fixtures import folder_on
from system.hosts.conftest import hosts

pytestmark = pytest.mark.slow

__all__ = ["folder_on", "hosts"]

LISTEN = "from socket import *; s = socket(type=2); s.bind((str(), 8125)); print(s.recv(9).decode()); s.recv(9)"
SEND = "from socket import *; socket(type=2).sendto(b'counted', ('statsd', 8125))"
SHOP = f"""
    strict = true
    [db]
    run = "SERVE 6379"
    [migrate]
    once = "until test -e go; do sleep 0.02; done; ASK 6379 >migrated"
    needs = ["db"]
    [api]
    run = "SERVE 5000"
    needs = ["db", "migrate"]
    [web]
    run = "SERVE 80"
    needs = ["api", "stats"]
    [stats]
    run = "PYTHON -c '{LISTEN}'"
    name = "statsd"
    [syslog]
    run = "PYTHON -c '{LISTEN}'"
"""


def test_the_same_file_runs_on_two_hosts(hosts, folder_on, python):
    lab = hosts(2)
    lab.up()
    front, back = (folder_on(host, "shop", SHOP.replace("PYTHON", python)) for host in lab)
    with slow_link(lab[0].namespace, 0.05):
        up = front.start("up", "-d", "--only", "web", "api")
        assert front.wait_state("api", "waiting")["detail"].startswith("for db to listen (it does not run here)")
        wait_until(lambda: "unknown name" not in lab[1].control("resolve", "shop:1").stderr, lambda: "the name")
        assert "already runs on" in back.app("up", "-d", status=1).stderr
        migrating = back.start("up", "-d", "--only", "db", "migrate", "stats", "syslog")
        wait_until(lambda: front.ps()["api"]["detail"].startswith("for migrate to finish"), lambda: f"{front.ps()}")
        assert front.events() == []
        (back.path / "go").touch()
        assert (migrating.wait(), up.wait()) == (0, 0), f"{migrating}{up}"
        assert (front.events("started"), back.events("started")) == (["api", "web"], ["db"])
        assert not (front.path / "migrated").exists()
        assert front.ask("5000>6379", "80>6379") == ["shop/db#1", "PermissionError"]
        front.app("run", "--", python, "-c", SEND)
        wait_until(lambda: "| counted" in back.app("logs", "stats").stdout, lambda: "the datagram")
    assert "its UDP port" not in migrating.errors()
    assert "only this host's parts start: api, web" in front.app("up", "-d").stderr
    assert "db does not run on this host" in front.app("restart", "db", status=1).stderr
    lab[1].cli("stop", "migrate.ready.shop")
    wait_until(lambda: any(row["name"] == "migrate.ready.shop" for row in lab[1].ask("ps")), lambda: "a new marker")
    front.app("restart")
    assert front.events("started") == ["api", "web"] * 2
    front.app("down")
    assert "already runs on" in front.app("up", "-d", "--forget-parts", status=1).stderr
    back.app("down")
    assert lab[1].ask("ps") == []


@pytest.mark.extended
def test_a_step_stays_finished_after_its_host_has_left(hosts, folder_on):
    text = '[migrate]\nonce = "true"\n[api]\nrun = "SERVE 5000"\nneeds = ["migrate"]\nrestart = "always"\n'
    lab = hosts(2)
    lab.up()
    old, new = (folder_on(host, "shop", text) for host in lab)
    old.app("up", "-d", "--only", "migrate")
    new.app("up", "-d", "--only", "api")
    assert "stopped shop, which had no running process (migrate: done)" in old.app("down").stderr
    wait_until(lambda: "unknown name" in lab[1].control("resolve", "migrate.ready.shop:1").stderr, lambda: "no marker")

    new.app("restart", "api", "--timeout", "15s")
    text += 'env = { EDITED = "yes" }\n'
    new.write("app.toml", text)
    new.app("up", "-d", "--only", "api", "--timeout", "15s")
    os.kill(new.ps()["api"]["pid"], signal.SIGKILL)
    wait_until(lambda: new.events("started") == ["api"] * 4, lambda: f"a start after the crash: {new.ps()}")

    new.write("app.toml", text.replace("migrate", "seed"))  # no host has run this step
    restart = new.start("restart", "api")
    wait_until(lambda: "run `appswitch app up -d --only seed`" in restart.errors(), lambda: f"advice: {restart}")
    new.app("up", "-d", "--only", "seed")
    assert restart.wait() == 0, restart
    new.app("down")


@pytest.mark.extended
def test_up_restarts_the_parts_of_a_switch_that_was_killed(hosts, folder_on):
    [host] = hosts(1)
    host.up()
    shop = folder_on(host, "shop", '[db]\nrun = "test -e ran && exec SERVE 6379; touch ran; exec cat"\nready = "start"')
    shop.app("up", "-d")
    wait_until((shop.path / "ran").exists, lambda: "the first run")
    pids = host.processes()
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for pid in pids:
            os.kill(pid, number)
    assert "the switch is down" in shop.wait_state("db", "disconnected")["detail"]
    shop.app("up", "-d")  # it starts a switch
    host.wait_service("shop", 6379)
    assert shop.ask("6379") == ["shop/db#1"]
    assert len(shop.parts_left()) == 1
    shop.app("down")
    host.cli("down")
