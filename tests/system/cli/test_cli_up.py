"""`up` exits with 0 only if its settings are in effect, and no command lets an older switch ignore an option."""

import socket
from collections.abc import Callable
from pathlib import Path

import pytest

from support import modes
from support.command import installed_command
from support.modes import Person
from support.program import DEADLINE
from support.switch import Switch
from system.service.loads import cluster_of_one

pytestmark = [pytest.mark.extended, pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)]
New = Callable[..., Switch]
Command = Callable[[Person], Path]


def refusal(switch: Switch, *words: str, status: int = 1) -> str:
    [line] = switch.control(*words, status=status).stderr.splitlines()
    return line


def with_file(new_switch: New, file: Path, text: str) -> Switch:
    file.write_text(text)
    return new_switch(env={"APPSWITCH_CONFIG": str(file)})


def test_different_settings_are_refused_and_change_nothing(new_switch: New, tmp_path: Path) -> None:
    file, node = tmp_path / "settings.toml", cluster_of_one()
    switch = with_file(new_switch, file, "per-user = 5\n")
    switch.up("--per-user", "6")
    assert "requested --egress deny, but it has --egress allow" in refusal(switch, "up", *node, "--egress", "deny")
    assert switch.ask("status")["cluster"] is None
    switch.up(*node)
    supervisor = switch.processes()[0]
    for words in (["--upgrade", "--gateway", "127.0.0.1"], ["--upgrade", "--node-name", "x"], ["--reset", "all"]):
        assert "`appswitch down`" in refusal(switch, "up", *words)
    switch.up()
    file.write_text("per-user = 7\n")
    assert f"--per-user 7 by file {file}" in refusal(switch, "up")
    assert switch.processes()[0] == supervisor
    switch.up("--upgrade", "--keep-settings")
    assert switch.processes()[0] != supervisor


def test_a_clusters_flags_are_not_ignored_silently_outside_one(new_switch: New, tmp_path: Path) -> None:
    switch = with_file(new_switch, tmp_path / "settings.toml", "port-range = '40000-41000'\n")
    flags = ["--node-name", "x"]
    for _ in ("starts", "is up already"):
        assert "ignoring --node-name, because" in switch.control("up", *flags).stderr
    for words in ([], [*cluster_of_one(), *flags], flags):
        assert switch.control("up", *words).stderr == ""


def test_a_unit_restores_flags_but_not_a_variable_that_it_no_longer_sets(new_switch: New) -> None:
    switch, command = new_switch(), str(installed_command())
    words = [command, "up", *cluster_of_one(), "--egress", "deny"]
    assert switch.start(words, "up", modes.MYSELF, {"APPSWITCH_SHARE": "db-*"}).wait() == 0
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(switch.base / "notify"))
        manager.settimeout(DEADLINE)
        daemon = switch.start([command, "daemon"], "daemon", modes.MYSELF, {"NOTIFY_SOCKET": manager.getsockname()})
        manager.recv(999)
    values = switch.ask("settings")["values"]
    assert daemon.terminate() == 0
    assert (values["egress"], values["share"]) == (["deny"], [])


def test_a_failed_start_is_explained(new_switch: New) -> None:
    switch = new_switch()
    limited = switch.start(
        ["sh", "-c", 'ulimit -v 1000000; exec "$0" up', str(installed_command())], "up", modes.MYSELF
    )
    assert limited.wait() == 1
    assert "raise `ulimit -v`" in limited.errors()
    (switch.base / "run.cluster").touch()
    assert "is damaged: restore it" in refusal(switch, "up")
    assert not switch.run_dir.exists()
