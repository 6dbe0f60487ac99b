"""What a member has after a power cut, and what happens when it cannot be saved."""

import json
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from appswitch.cluster import token as tokens
from support.hosts import Host, Hosts
from support.program import wait_until

pytestmark = pytest.mark.extended

Make = Callable[..., Hosts]
NODE = ("--node-interface", "eth0")


def power_off(host: Host) -> None:
    host.kill()
    shutil.rmtree(host.run_dir)


def saved(host: Host) -> dict:
    return json.loads((host.base / "run.cluster").read_text())


def is_drained(host: Host) -> bool:
    return any("drained" in text for text in host.ask("status")["problems"])


@contextmanager
def failing_writes(host: Host) -> Iterator[None]:
    obstacle = host.base / "run.cluster.new"

    def place() -> bool:
        try:
            obstacle.mkdir()
        except FileExistsError:  # a write is in progress
            return False
        return True

    wait_until(place, lambda: "the end of a write")
    yield
    obstacle.rmdir()


@pytest.mark.not_in("secure", reason="checks how an unencrypted cluster removes and finds members")
def test_a_cluster_restarts_without_its_founder_and_with_an_outdated_token(hosts: Make) -> None:
    one, two, three = lab = hosts(3)
    one.up(*NODE)
    token, config = one.token(), two.work / "settings.toml"
    config.write_text(f'join = "{token}"\n')
    config.chmod(0o600)
    two.mode.switch_owner.give(config)
    two.up("--config", str(config))
    three.up("--join", token)
    lab.await_members()
    old, new = (row["key"] for row in one.cli("key", "add", "-o", "json"))
    one.cli("key", "use", new)
    one.cli("key", "remove", old)
    # The founder is the last member that `two` sees alive.
    three.cli("down")
    lab.await_members([one, two])
    two.cli("down")
    power_off(one)
    assert [three.address, 7942] in saved(two)["seeds"]
    for _ in range(2):
        assert "no cluster traffic until" in three.control("up", "--join", token, status=0).stderr
    two.up("--config", str(config))
    lab.await_members([two, three])
    # A first join succeeds although one address in its token is silent for longer than the join may take.
    one.namespace.drop("tcp dport 7942")
    fresh = tokens.decode(two.token())
    three.cli("leave")
    three.cli(
        "join", tokens.encode(tokens.Token(fresh.label, fresh.secret, ((one.address, 7942), (two.address, 7942))))
    )
    assert [row["key"] for row in two.cli("key", "list", "-o", "json")] == [new]


def test_options_and_the_drain_survive_until_they_are_turned_off(hosts: Make, python: str) -> None:
    [host] = hosts(1)
    host.up(*NODE, "--gateway", "eth0", "--gateway-allow", "7", env={"APPSWITCH_EGRESS": "deny"})
    host.cli("up", "--metrics", "9742")
    host.cli("drain", "--host", ".")
    before = host.ask("settings")["values"]
    power_off(host)
    assert {"name": "egress", "value": "deny", "from": "saved"} in host.cli("config", "show", "-o", "json")
    host.up()
    assert host.ask("settings")["values"] == before
    assert is_drained(host)
    wait_until(lambda: host.ask("status")["gateway"], lambda: "the gateway role")
    port = 7943 if host.tunnels() else 7942
    connect = [python, "-c", f"import socket; socket.create_connection(('{host.address}', {port}))"]
    host.check(connect, status=1)

    host.cli("undrain", "--host", ".")
    host.cli("down", "--force")
    said = host.cli("up", "--reset", "gateway", "--egress", "allow")
    for text in ("last start: --metrics", "Changed to: --egress allow.", "No longer set: --gateway, --gateway-allow."):
        assert text in said
    assert not is_drained(host)
    assert not host.role("gateway")
    host.check(connect, status=0)
    assert set(saved(host)["options"]) == {"egress", "metrics"}


def test_a_failed_save_is_not_reported_as_success(hosts: Make) -> None:
    one, two = lab = hosts(2)
    one.up(*NODE)
    token = one.token()
    with failing_writes(two):
        assert "has not joined" in two.control("up", "--join", token, status=1).stderr
        assert not two.run_dir.exists()
        assert "leaving the cluster" in Path(f"{two.run_dir}.log").read_text()
        two.up()
        assert "has not joined" in two.control("join", token, status=1).stderr
        assert two.ask("status")["cluster"] is None
    two.cli("join", token)
    two.cli("down")
    with failing_writes(two):
        assert "cannot save" in two.control("up", "--egress", "deny", status=1).stderr
        two.up()  # nothing new has to be saved
        assert "keys are unchanged" in two.control("key", "add", status=1).stderr
    lab.await_members()
    _, new = (row["key"] for row in one.cli("key", "add", "-o", "json"))
    with failing_writes(two):
        assert saved(two)["name"] in one.control("key", "use", new, status=3).stderr
        assert "a restart would undo it" in two.control("drain", "--host", ".", status=1).stderr
        assert any("cannot save" in text for text in two.ask("status")["problems"])
    wait_until(lambda: saved(two)["drained"], lambda: "the write to be retried")
    assert saved(two)["ring"]["primary"][0] == new
    assert not any("cannot save" in text for text in two.ask("status")["problems"])
