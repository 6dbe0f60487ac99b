"""A program's start on machines that lack a file, or whose launcher is unusable."""

import socket
import sys
from pathlib import Path

import pytest

from appswitch.launch import accounts, hosts_writer, launcher, nsswitch, privileged_programs
from appswitch.launch.confine import LaunchError
from appswitch.linux import features


def test_no_account_is_added_to_a_missing_file(tmp_path):
    path = tmp_path / "passwd"
    assert accounts._unlisted(str(path), [7]) == []
    path.touch()
    assert accounts._unlisted(str(path), [7]) == [7]


def test_a_machine_may_lack_nsswitch_conf(tmp_path, monkeypatch):
    monkeypatch.setattr(nsswitch, "path", lambda: str(tmp_path / "missing"))
    assert nsswitch.read() == b""


def test_the_hosts_cache_needs_a_hosts_file(tmp_path):
    with socket.socket(socket.AF_UNIX) as sock, pytest.raises(LaunchError, match="no /etc/hosts to write"):
        hosts_writer.send_file(sock, str(tmp_path))


@pytest.mark.parametrize("variable", ["CONTAINER_HOST", "CONTAINER_CONNECTION"])
def test_podman_is_not_refused_if_a_variable_makes_it_a_client(tmp_path, variable):
    command = str(tmp_path / "podman"), ["ps"]
    assert privileged_programs.advice_for_command(*command, {variable: "service"}) is None
    assert privileged_programs.advice_for_command(*command, {variable: ""}) == privileged_programs.PODMAN


@pytest.mark.parametrize(
    ("interpreter", "remedy"),
    [
        ("/usr/bin/python3", "run `appswitch version` once"),
        ("/bin/sh", "install AppSwitch in another folder"),
        (f"/missing/{launcher.NAME} /usr/bin/python3", "run `make venv`"),
    ],
)
def test_an_unused_launcher_has_a_remedy(tmp_path, monkeypatch, interpreter, remedy):
    monkeypatch.chdir(tmp_path)  # its path may be too long for a script's first line
    (packaged := Path("site", launcher.PACKAGED)).parent.mkdir(parents=True)
    packaged.touch()
    (script := tmp_path / "appswitch").write_text(f"#!{interpreter}\n")
    monkeypatch.delenv(features.ENVIRONMENT, raising=False)
    monkeypatch.setattr(launcher, "SITE", Path("site"))
    monkeypatch.setattr(sys, "argv", [str(script)])
    assert remedy in launcher.why_not()


def test_no_launcher_is_current_in_an_incomplete_checkout(tmp_path, monkeypatch):
    (sources := tmp_path / "launcher").mkdir()
    (sources / "main.c").touch()
    (built := tmp_path / "built").write_text(launcher.build_id())
    monkeypatch.setattr(launcher, "SOURCES", sources)
    assert launcher.build_id().endswith("unreadable")
    assert not launcher.is_current(built)
