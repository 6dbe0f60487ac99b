"""Commands for the whole cluster cover every program that they name, or say what they left out."""

import asyncio
import json
import signal
from collections.abc import Callable
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from appswitch.cli import ask
from appswitch.cli.commands import key
from appswitch.cli.parsing import options
from appswitch.cluster.gossip.member import MemberState
from appswitch.cluster.ring import Ring
from appswitch.cluster.ring import name_of as key_name
from appswitch.cluster.router import key_changes
from support.hosts import Hosts
from support.modes import ORDINARY
from support.program import wait_until
from system.health.names import name_of
from system.health.pools import Start

pytestmark = pytest.mark.extended


@pytest.mark.not_in("user", reason="needs root beside another user")
def test_programs_without_listeners_and_hosts_out_of_reach(hosts: Callable[..., Hosts], actor_on: Start) -> None:
    one, two = lab = hosts(2)
    lab.up("--socket-mode", "0666")
    jobs, far = [actor_on(host, "job") for host in lab], name_of(two)
    for job in jobs:
        job("1")
    assert len(one.cli("drain", "job", "--program", "1", "-o", "json")) == 1

    wait_until(lambda: far in one.control("tag", "job", "a=1", status=0).stderr, lambda: "a warning")
    assert "only that user" in one.control("tag", "--host", far, "job", "c=3", user=ORDINARY, status=1).stderr
    one.cli("tag", "--all-hosts", "job", "b=2")
    assert [host.ask("ps")[0]["tags"] for host in lab] == [["a=1", "b=2"], ["b=2"]]

    one.cli("stop", "job")
    assert [job.program.wait() for job in jobs] == [-signal.SIGTERM] * 2

    actor_on(one, "local", user=ORDINARY)("1")
    actor_on(one, "local")("1")
    partly = one.control("drain", "local", user=ORDINARY, status=1)
    assert ("a program of user 0" in partly.stderr, partly.stdout.count("draining")) == (True, 1)

    actor_on(two, "remote")("l = listen(80)")
    one.wait_service("remote")
    two.kill()
    assert f"{far}: it " in one.control("tag", "--all-hosts", "remote", "b=2", status=1).stderr
    wait_until(lambda: one.members("failed"), lambda: "the host to have failed")
    assert f"{far}: it has failed" in one.control("stop", "remote", status=1).stderr
    partly = one.control("stop", "local", "-o", "json", status=0)
    assert f"{far}: it has failed" in partly.stderr
    assert [row["state"] for row in json.loads(partly.stdout)] == ["ended"] * 2

    one.control("down", status=0)
    one.up()
    assert f"{far}: it has failed" in one.control("drain", "job", status=1).stderr


def test_a_host_that_misses_a_change_of_keys_is_named(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    ring = Ring.initial(bytes(32)).add(b"n" * 32)
    silent = SimpleNamespace(name="silent", state=MemberState.SUSPECT, reachable=True)
    changes = key_changes.KeyChanges(
        ring, lambda _: None, {"silent": ring}, lambda: [silent], SimpleNamespace(count_of=len)
    )

    def request(message) -> dict:
        return {"result": asyncio.run(changes.answer(message.action, message.key, force=False))}

    monkeypatch.setattr(key_changes, "CONFIRM_TIMEOUT", 0)
    monkeypatch.setattr(ask, "connect_switch", lambda *_, **__: nullcontext(SimpleNamespace(request=request)))
    assert key.COMMAND.main(options.read(key.COMMAND, ["use", key_name(b"n" * 32)])) == 3
    assert "not confirmed the change: silent" in capfd.readouterr().err
