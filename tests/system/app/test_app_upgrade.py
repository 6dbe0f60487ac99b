"""Commands work with a runner of the previous release, and only stop an older one."""

import pytest

from support import modes
from support.needs import need
from support.released import Versions
from system.app.workstation import workstation

__all__ = ["workstation"]

pytestmark = pytest.mark.slow

ADVICE = "too old for this one: restart it with `appswitch app down`, then `appswitch app up`"


def test_a_copy_lives_through_the_upgrade_and_obeys_the_commands_of_both_releases(
    workstation, appswitch_command, public
):
    previous = Versions(appswitch_command, public).released(modes.ORDINARY)
    shop = workstation.write(workstation.home / "shop")
    (shop / "test.env").write_text("MODE=test\n")
    workstation.run([previous, "app", "up", "-d", "--host-ports", "5432", "--env-file", "test.env"], shop)
    job, web = before = workstation.parts()
    workstation.run([workstation.command, "up", "--upgrade"])
    assert "warning" not in workstation.app("up -d", shop).stderr
    assert (workstation.parts(), workstation.page("shop")) == (before, "shop 1")
    assert {row["pid"] for row in workstation.ps(folder=shop)} == {job.pid, web.pid}
    assert [line.split()[0] for line in workstation.app("config", shop).stdout.splitlines()[1:]] == [
        "host-ports",
        "env-file",
    ]

    workstation.write(shop, version=2)
    workstation.app(f"run -- {workstation.command} app restart web", shop)
    assert (workstation.parts()[0], workstation.page("shop")) == (job, "shop 2")
    workstation.app("down", shop)
    assert workstation.parts() == []

    workstation.app("up -d web", shop)
    workstation.write(shop, version=3)
    workstation.app(f"run -- {previous} app restart web", shop)
    assert workstation.page("shop") == "shop 3"


@pytest.mark.extended
def test_one_up_tells_the_switch_the_folders_of_all_earlier_copies(workstation, appswitch_command, public):
    previous = Versions(appswitch_command, public).released(modes.ORDINARY)
    workstation.git("worktree add --detach ../fix")
    folders = [workstation.write(workstation.home / name, lock=name) for name in ("repository", "fix")]
    for folder in folders:
        workstation.run([previous, "app", "up", "-d", "web"], folder)
    workstation.run([workstation.command, "up", "--upgrade"])
    workstation.app("up -d web", folders[0])
    pages = [workstation.run([need("curl"), "-s", "localhost:8000"], folder).stdout for folder in folders]
    assert pages == ["shop 1", "fix.shop 1"]


@pytest.mark.extended
def test_a_sandbox_still_reaches_its_runner_after_the_upgrade(workstation, appswitch_command, public):
    previous = Versions(appswitch_command, public).released(modes.ORDINARY)
    shop = workstation.write(workstation.home / "shop")
    (shop / "app.toml").write_text('[job]\nrun = "sleep 600"\nready = "start"\n')
    workstation.run([previous, "app", "up", "-d", "--sandbox"], shop)
    [before] = workstation.ps(folder=shop)
    workstation.run([workstation.command, "up", "--upgrade"])
    workstation.app(f"run -- {workstation.command} app restart", shop)
    [after] = workstation.ps(folder=shop)
    assert (after["state"], after["pid"] != before["pid"]) == ("ready", True)


def test_an_older_runner_is_told_to_restart_and_can_be_stopped(workstation, appswitch_command, public):
    previous = Versions(appswitch_command, public).released(modes.ORDINARY)
    older = Versions(appswitch_command, public, too_old=True).released(modes.ORDINARY)
    shop = workstation.write(workstation.home / "shop")
    workstation.run([previous, "up"])
    workstation.run([older, "app", "up", "-d"], shop)
    workstation.run([workstation.command, "up", "--upgrade"])
    before = workstation.parts()

    workstation.write(shop, version=2)
    for words, status in (("up -d", 1), ("restart", 1), ("run -- true", 125), ("attach", 1), ("ps", 0)):
        assert workstation.app(words, shop, status=status).stderr.count(ADVICE) == 1, words
    # The oldest releases do not store how a copy was started, so only its file tells that it was renamed.
    [origin] = workstation.home.glob(".local/state/appswitch/apps/*/shop/logs/origin.json")
    origin.write_text("")
    workstation.write(shop, "store")
    assert ADVICE in workstation.app("up -d", shop, status=1).stderr
    assert (workstation.parts(), workstation.page("shop")) == (before, "shop 1")

    assert "warning" not in workstation.app("down", shop).stderr
    assert workstation.parts() == []
    workstation.app("up -d", shop)
    assert workstation.apps() == ["store", "store"]


@pytest.mark.extended
def test_an_older_runner_can_be_stopped_under_its_own_switch(workstation, appswitch_command, public):
    older = Versions(appswitch_command, public, too_old=True)
    shop = workstation.write(workstation.home / "shop")
    (shop / "app.toml").write_text((shop / "app.toml").read_text().replace("\nopen", '\ntransport = "tcp"\nopen'))
    workstation.run([older.released(modes.ORDINARY), "app", "up", "-d", "web"], shop)
    before = workstation.parts()
    assert ADVICE in workstation.app("up -d", shop, status=1).stderr
    assert workstation.parts() == before != []
    workstation.app("down", shop)
    assert workstation.parts() == []
