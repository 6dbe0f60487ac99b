"""Without Landlock's network rules, the cgroup hook confines programs, or the switch says that none does."""

import os

import pytest

from support import modes
from support.policies import apply, rule
from system.security.outside import listening_on_host, prying

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("mode", modes.possible()[-1:], ids=str, indirect=True)]

POLICY = rule("deny", "name = 'guest'")
WARNING = "does not hold against hostile programs"


def warns(switch):
    return any(WARNING in warning for warning in switch.ask("status")["warnings"])


def test_roots_switch_uses_the_hook(new_switch, c_program, canary, far_canary):
    if modes.MYSELF.uid != 0:
        pytest.skip("only root's switch has the hook")
    switch = new_switch(env={"APPSWITCH_WITHOUT": "landlock"})
    switch.up()
    switch.check(["true"], options=["--egress-allow", "git.test"], status=0)
    apply(switch, POLICY)
    assert not warns(switch)
    canary.connections()
    with prying(switch, [c_program("pry"), "outside", "1000", *far_canary.words, *canary.words, "unix"]) as pry:
        if len(os.sched_getaffinity(0)) > 1:  # on one core the race is hardly ever won
            assert "EPERM" in pry.seen["connect"]
        assert listening_on_host([pry.pid]) == []
    assert canary.connections() == 0


def test_without_the_hook_a_new_restriction_is_refused_and_a_stored_one_is_reported(new_switch):
    switch = new_switch(env={"APPSWITCH_WITHOUT": "landlock,socket-guard"})
    switch.up()
    refused = switch.check(["true"], options=["--egress-allow", "git.test"], status=125)
    assert "--egress-allow cannot be enforced, because without Landlock" in refused.stderr
    assert "add --force" in apply(switch, POLICY, status=1).stderr
    apply(switch, rule("audit", "name = 'guest'"))
    assert not warns(switch)
    apply(switch, POLICY, "--force")
    switch.restart()
    assert warns(switch)
    switch.check(["true"], options=["--egress-audit"], status=0)
    switch.cli("policy", "rollback", "2")
