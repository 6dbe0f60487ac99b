"""The variables of `appswitch app env` lead to the copy of one checkout, and to no other of the same name."""

import pytest

from external.containers.desk import Place
from support.modes import ORDINARY
from support.released import Versions

pytestmark = pytest.mark.slow

QUICK = {"app.toml": '[worker]\nrun = "sleep 3600"\nready = "start"\n'}
HOOK = 'eval "$(appswitch app env)"'


@pytest.mark.security
def test_a_terminal_does_not_reach_a_clone_of_the_same_name(desk):
    main = desk.project(QUICK)
    main.sh("git clone -q . ../other/shop")
    clone = Place(desk, main.path.parent / "other/shop")
    clone.sh("appswitch app env >earlier")
    main.up()
    main.sh(f"{HOOK}; docker volume create main")
    for hook in (". ./earlier", HOOK):
        assert "connect" in clone.refusal(f"{hook}; docker volume rm main")

    main.sh("appswitch app env >earlier")
    main.down()
    clone.up()
    assert clone.sh(". ./earlier; docker volume create clone >/dev/null; docker volume ls -q") == "clone"
    assert "connect" in main.refusal(". ./earlier; docker volume ls")


@pytest.mark.extended
def test_a_terminal_reaches_the_copy_of_a_released_runner(desk, appswitch_command, public):
    released = Versions(appswitch_command, public).released(ORDINARY)
    fix = desk.project(QUICK).worktree()
    fix.sh(f"appswitch down || true; {released} app up -d --docker; {released} app run -- docker volume create fix")
    assert fix.sh(f"{HOOK}; docker volume ls -q") == "fix"
    fix.sh("appswitch app down --timeout 0; appswitch down")
