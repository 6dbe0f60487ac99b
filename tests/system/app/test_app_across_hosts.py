"""An application behaves on several hosts as on one: its hostnames, its calls back, its steps, and its reports."""

import re

import pytest

from appswitch.control.requests import GetPartHosts
from support.program import wait_until
from system.app.fixtures import folder_on
from system.hosts.conftest import hosts

__all__ = ["folder_on", "hosts"]

WORKERS = """
    strict = true
    [files]
    once = "mkdir -p made"
    per-host = true
    [api]
    run = "cd made && exec SERVE 8080"
    needs = ["files"]
    calls = ["worker"]
    [worker]
    run = "cd made && APPSWITCH_PART=$APPSWITCH_HOST exec SERVE 0.0.0.0:8793"
    instances = 2
    hostname = "w-${APPSWITCH_HOST}-${APPSWITCH_INSTANCE}"
    needs = ["files", "api"]
    ready = 8793
"""


def pair(hosts, folder_on, text):
    lab = hosts(2)
    lab[0].up("--node-interface", "eth0", "--node-name", "a")
    lab[1].up("--join", lab[0].token(), "--node-name", "b")
    return lab, *(folder_on(host, "shop", text) for host in lab)


def assert_each_worker_is_reached(lab, a, b):
    assert "warning" not in a.app("up", "-d", "--only", "api", "worker").stderr
    assert "warning" not in b.app("up", "-d", "--only", "worker").stderr
    lab.await_same_tables(lambda rows: len(rows) == 5)
    workers = [(host, number) for host in "ab" for number in (1, 2)]
    for host, number in workers:
        name = f"w-{host}-{number}"
        wait_until(lambda name=name: lab[0].control("resolve", name).returncode == 0, lambda name=name: name)
    answers = a.ask(*(f"8080>w-{host}-{number}:8793" for host, number in workers * 2))
    assert answers == [f"shop/{host}#{number}" for host, number in workers * 2]


@pytest.mark.extended
def test_a_server_calls_back_each_worker_and_each_host_runs_its_step(hosts, folder_on):
    lab, a, b = pair(hosts, folder_on, WORKERS)
    assert_each_worker_is_reached(lab, a, b)
    lab[0].cli("wait", "w-a-1", "w-a-2:8793", "w-b-1:8793", "w-b-2")
    # The application has this port, but the instance does not.
    assert "on 8793, but not on 8080" in lab[0].control("wait", "--timeout=0", "w-a-1:8080", status=1).stderr
    assert [row["hostname"] for row in lab[0].cli("inspect", "w-b-2", "-o", "json")["services"]] == ["w-b-2"]
    b.app("down", "worker")
    assert "has none of its parts" in b.app("up", "-d", status=1).stderr


@pytest.mark.extended
def test_without_the_keys_the_messages_name_them(hosts, folder_on):
    text = WORKERS.replace("per-host = true", "").replace('calls = ["worker"]', "").replace("${APPSWITCH_HOST}-", "")
    lab, a, b = pair(hosts, folder_on, text)
    a.app("up", "-d", "--only", "files", "api", "worker")
    assert a.ask("8080>w-1:8793") == ["PermissionError"]
    assert "shop/worker is not in its needs or calls" in str(lab[0].cli("denials"))
    lab.await_same_tables(lambda rows: len(rows) == 3)
    messages = b.app("up", "-d", "--only", "worker", status=1).stderr
    assert "here and on a share the hostname" in messages
    assert "its step files ran only on a: if that makes files which worker needs, add `per-host = true`" in messages


@pytest.mark.slow
def test_a_spare_host_runs_commands_and_names_an_unreachable_host(hosts, folder_on):
    lab, a, b = pair(
        hosts, folder_on, 'db = { run = "SERVE 0.0.0.0:5432", singleton = true }\napi = { run = "SERVE 80" }'
    )
    a.app("up", "-d", "--only", "db", "api")
    lab.await_same_tables(lambda rows: len(rows) == 2)
    assert b.ask("5432") == ["shop/db#1"]
    assert b.events() == []
    assert lab[1].cli("resolve", "shop:5432", "-o", "json")["unreachable_hosts"] == []

    wait_until(lambda: lab[1].request(GetPartHosts(names=["shop"]))["singletons"], lambda: "the assignment")
    lab[0].cut()
    wait_until(lambda: not lab[1].table(), lambda: "the failure of a")
    details = [row["detail"] for row in b.ps("--all-hosts").values()]
    assert details == [f"a is unreachable, and may still run it{more}" for more in ("; a had it last", "")]
    resolved = lab[1].control("resolve", "shop:5432", status=1)
    assert re.search(r"unreachable( +a, | hosts may still have it: a$)", resolved.stdout + resolved.stderr)
    assert "unreachable hosts may still have it: a" in lab[1].control("resolve", "other", status=1).stderr
