"""Root's switch and a user's own, in a /run of the test's own."""

import os
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from support.modes import MYSELF, ORDINARY, Person
from support.program import DEADLINE
from support.switch import PATH

pytestmark = [pytest.mark.slow, pytest.mark.security]

SCRIPT = f"""
mount -t tmpfs -o mode=755 tmpfs /run && mount -t tmpfs -o mode=755 tmpfs /var/lib || exit
touch "$APPSWITCH_CONFIG"
echo 'db = {{ run = "sleep 1000", ready = "start" }}' >/run/app.toml
export XDG_STATE_HOME=/run/user/state
install -do {ORDINARY.uid} /run/user
user() {{ echo "== $1"; setpriv --reuid {ORDINARY.uid} --regid {ORDINARY.gid} --clear-groups "$0" "${{@:2}}"; }}
user down run --switch system true
"$0" up --socket-mode 600
user none status
user own up --upgrade
user quiet run true
user barred resolve web
user barred-app app up -d --file /run/app.toml --only db
user barred-members members
user refused run --switch system true
chmod 666 /run/appswitch/control.sock
user both run true
user both-app app up -d --file /run/app.toml
user both-members members
user both-doctor doctor
user chosen-app app up -d --file /run/app.toml --switch own
user app-down app down --file /run/app.toml
user chosen run --switch own true
user moved status --switch System
user twice ps --switch own --run-dir /run/other
user own-down down
user forgotten-sudo up --upgrade
user afterwards status
APPSWITCH_RUN_DIR=/run/user/named user named-upgrade up --upgrade
user chosen-upgrade up --upgrade --switch own
"""


@pytest.mark.skipif(MYSELF.uid != 0, reason="root's switch needs root")
def test_a_user_is_notified_of_the_other_switch_and_can_move(appswitch_command: Callable[[Person], Path]) -> None:
    environment = {"PATH": PATH, "XDG_RUNTIME_DIR": "/run/user", "APPSWITCH_CONFIG": "/run/empty.toml"}
    command = ["unshare", "-mnp", "--mount-proc", "--kill-child", "bash", "-c", SCRIPT, appswitch_command(ORDINARY)]
    done = subprocess.run(
        command, cwd="/", env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=6 * DEADLINE
    )
    said = dict(part.split("\n", 1) for part in os.fsdecode(done.stdout).split("== ")[1:])
    assert "root's switch is not up" in said["down"]
    assert "`loginctl enable-linger`" in said["own"]
    for step in ("none", "own", "barred", "refused"):
        assert "you have no access to root's switch in /run/appswitch" in said[step]
    for step in ("barred-app", "both-app"):
        assert "and not under root's" in said[step]
        assert "`appswitch app down`, stop your own switch with `appswitch down`" in said[step]
    assert "stay outside the cluster" in said["barred-app"]
    assert "cluster" not in said["both-app"]
    assert "root's" not in said["chosen-app"]
    assert "root's switch is up too" in said["both-doctor"]
    for step in ("barred", "both", "barred-members", "both-members"):
        assert "your own switch in /run/user/appswitch" in said[step]
    assert "--switch system" in said["both"]
    assert said["quiet"] == said["chosen"] == ""
    assert " /run/appswitch\n" in said["moved"]
    assert "mutually exclusive" in said["twice"]
    assert "run `sudo appswitch up --upgrade`" in said["forgotten-sudo"]
    assert "/run/user/appswitch" not in said["afterwards"]
    assert "is up in /run/user/named" in said["named-upgrade"]
    assert "is up in /run/user/appswitch" in said["chosen-upgrade"]
