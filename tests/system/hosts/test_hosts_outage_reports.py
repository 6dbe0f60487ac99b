"""An operator can read an outage of many hosts, and clean up after it with one command."""

import subprocess
import sys

import pytest

from support import synthetic_members
from support.hosts import PATIENCE
from support.program import wait_until
from system.secure import using

pytestmark = pytest.mark.extended


def lines_with(text, part):
    return [line for line in text.splitlines() if part in line]


@pytest.mark.not_in("secure", reason="simulates members of an unencrypted cluster")
def test_the_log_and_the_commands_after_many_hosts_have_joined_and_failed(hosts):
    host, other = hosts(2)
    host.up("--node-interface", "eth0", "--timings", "local")
    argv = [sys.executable, synthetic_members.__file__, host.token(), other.address, "22"]
    player = other.start(argv, "members", other.mode.switch_owner, stdin=subprocess.PIPE)
    other.programs.append(player)
    player.stdin.write(b"\n")
    player.stdin.flush()
    player.wait_output("sent")
    wait_until(lambda: len(host.members("alive")) == 24, host.describe)
    [line] = lines_with(host.control("policy", "suggest").stderr, "has been up for only")
    assert "synthetic-21" in line

    player.kill()
    wait_until(lambda: len(host.members("failed")) >= 2, host.describe, PATIENCE)
    failed = [row["name"] for row in host.members("failed")]
    assert f"member {failed[0]} ({other.address}) failed" in host.describe()
    [line] = lines_with(host.control("doctor", "-o", "json", status=1).stdout, "does not answer at TCP port")
    assert line.count("does not answer at TCP port") == 1
    assert all(f"synthetic-{number} " in line for number in range(22))
    warnings = host.control("policy", "suggest").stderr
    assert len(lines_with(warnings, "is omitted: it has failed")) == 1
    assert len(lines_with(warnings, "are omitted: it has failed")) == 1

    assert "no host is named typo" in using.refusal(host, "members", "remove", failed[0], "typo", *failed[1:])
    assert {row["name"] for row in host.members()}.isdisjoint(failed)
    assert not host.ask("status")["cluster"]["missing"]


@pytest.mark.not_in("user", reason="a secure cluster needs root")
def test_several_hosts_are_expelled_together(hosts):
    admin, _, dead = lab = hosts(3)
    using.secure(lab)
    [before] = admin.cli("key", "list", "-o", "json")
    dead.cut()
    assert "not confirmed" not in admin.control("members", "remove", "h2", "h3").stderr
    assert list(using.identity(admin).ledger.members) == ["h1"]
    [after] = admin.cli("key", "list", "-o", "json")
    assert after["key"] != before["key"]
