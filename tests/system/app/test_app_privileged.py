"""`run`, a part's failure report and `doctor` explain why snaps, sudo and rootless Podman fail.

The commands are stand-ins with the real ones' names and errors.
"""

import json
from pathlib import Path

import pytest

from appswitch.app.runner.exits import privilege_hints
from appswitch.launch.privileged_programs import PODMAN, SNAP, SUDO, advice_for_command
from support.modes import ORDINARY
from support.switch import PATH
from system.app.fixtures import folder_on, own_host

pytestmark = pytest.mark.not_in("secure", reason="has one host")

__all__ = ["folder_on", "own_host"]

ERRORS = {
    "snap": "need to run as root or suid",
    "sudo": "sudo: /usr/bin/sudo must be owned by uid 0 and have the setuid bit set",
    "podman": "cannot setresgid: Invalid argument",
}


def install(prefix: Path) -> str:
    """Write the commands, with the snap `tool`, and return the PATH that has them."""
    (prefix / "snap/bin").mkdir(parents=True)
    (prefix / "bin").mkdir()
    for name, error in ERRORS.items():
        (prefix / "bin" / name).write_text(f"#!/bin/sh\necho '{error}' >&2\nexit 3\n")
        (prefix / "bin" / name).chmod(0o755)
    (prefix / "snap/bin/tool").symlink_to(prefix / "bin/snap")
    return f"{prefix}/snap/bin:{prefix}/bin:{PATH}"


@pytest.mark.extended
@pytest.mark.same_without_core
def test_each_place_names_the_cause(own_host, folder_on):
    env = {"PATH": install(own_host.base / "commands"), "APPSWITCH_RESOLVER": "127.0.0.1"}
    for command, advice in (("tool", SNAP), ("sudo", SUDO), ("podman", PODMAN)):
        assert own_host.check([command], env=env, status=3).stderr.startswith(f"appswitch: warning: {advice}\n")

    failed = folder_on(own_host, "shop", '[web]\nrun = "sh -c tool"\nready = "listen"').app(
        "up", "-d", env=env, status=1
    )
    assert f"appswitch: web: {SNAP}" in failed.stdout + failed.stderr

    doctor = own_host.start([own_host.command_line([])[0], "doctor", "-o", "json"], "doctor", ORDINARY, env)
    doctor.wait()
    rows = json.loads(doctor.output())
    found = [f"{row['text']}: {row['mend']}" for row in rows if row["check"] == "programs"]
    assert found == [PODMAN, SUDO, SNAP.replace(": install", " (tool): install")]


@pytest.mark.parametrize(
    ("command", "advice"),
    [
        ("snap run tool", SNAP),
        ("snap list", None),
        ("su -", SUDO),
        ("podman run -v a:b image", PODMAN),
        ("podman --remote ps", None),
        ("podman --url=unix:///socket ps", None),
        ("podman --version", None),
        ("sudoku", None),
    ],
)
def test_only_what_cannot_work_gets_a_warning(command, advice):
    name, *arguments = command.split()
    assert advice_for_command(f"/nonexistent/{name}", arguments, {}) == advice


def test_a_failure_is_explained_once_and_not_for_root():
    assert privilege_hints(list(ERRORS.values()), 1000) == [SNAP, SUDO, PODMAN]
    assert privilege_hints([f"appswitch: warning: {SUDO}", ERRORS["sudo"], "other"], 1000) == []
    assert privilege_hints(list(ERRORS.values()), 0) == []
