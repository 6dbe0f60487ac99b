"""An application while its switch stops, or the policy's owners change."""

import pytest

from support import modes
from support.policies import apply, owner
from support.program import wait_until
from system.app.fixtures import folder_on, roots_host
from system.app.folders import Folder

__all__ = ["folder_on", "roots_host"]

pytestmark = pytest.mark.slow


@pytest.mark.extended
def test_a_restarting_part_waits_for_the_next_switch(folder_on, roots_host):
    shop = folder_on(
        roots_host,
        "shop",
        """
        [job]
        run = "echo job started >>$EVENTS; until rm gate; do sleep 0.05; done 2>/dev/null"
        ready = "start"
        restart = "always"
        """,
    )
    shop.app("up", "-d")
    roots_host.cli("down", "--force")
    try:
        (shop.path / "gate").touch()
        assert shop.wait_state("job", "waiting")["detail"] == "for the switch"
        managed = roots_host.check(["true"], tags=["app.managed=true"], status=125)  # if it had just stopped
        assert "the switch is down" in managed.stderr
        roots_host.control("status", status=1)
    finally:
        roots_host.up("--workers", "2")
    wait_until(lambda: len(shop.events()) == 2, shop.events)
    shop.wait_state("job", "ready")


@pytest.mark.security
def test_a_copy_loses_its_name_to_the_owner_and_gets_it_back(folder_on, roots_host, python):
    text = 'name = "mall"\n[{}]\nrun = "SERVE 6379"\n'
    roots = Folder(roots_host, python, "roots", text.format("first"), person=modes.MYSELF)
    users = folder_on(roots_host, "users", text.format("second"))
    try:
        users.app("up", "-d")  # both have the same home, in which the user must own the folders for logs
        users.app("down")
        roots.app("up", "-d")
        apply(roots_host, owner("name = 'mall'", f"user = {modes.ORDINARY.uid}"))
        assert "may not claim the name 'mall'" in roots.wait_state("first", "denied")["detail"]
        assert "first is denied" in roots.app("up", "-d", status=1).stderr
        for words in (("up", "-d"), ("up", "-d"), ("restart",)):
            users.app(*words)
        caller = users.start("run", "--", "sh", "-c", users.asking("echo in; until rm gate; do sleep 0.05; done", 6379))
        caller.wait_output("in\n")

        roots_host.cli("policy", "rollback", "0")
        roots.wait_state("first", "ready")
        (users.path / "gate").touch()
        assert caller.wait() == 0, caller
        assert caller.output().split() == ["in", *["mall/second#1"] * 4]
        assert "two folders have: mall" in str(roots_host.ask("status")["problems"])
    finally:
        roots.close()
