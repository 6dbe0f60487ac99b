"""The rarer cases of test_app_reconcile.py, which `make check WHAT=soak` runs."""

import shutil

from support import modes
from support.released import Versions
from system.app.workstation import workstation

__all__ = ["workstation"]


def test_a_released_switch_gives_up_its_port_after_a_logout(workstation, appswitch_command, public):
    released = Versions(appswitch_command, public).released(modes.ORDINARY)
    one, two = (workstation.write(workstation.home / name, name, lock=name) for name in ("one", "two"))
    for folder in (one, two):
        workstation.run([released, "app", "up", "-d"], folder)
    workstation.log_out()
    assert "restarting two too" in workstation.app("up -d", one).stderr
    workstation.app("up -d", two, "cron")
    assert [workstation.page(name) for name in ("one", "two")] == ["one 1", "two 1"]


def test_up_after_only_the_control_socket_was_removed(workstation):
    shop = workstation.write(workstation.home / "shop")
    workstation.app("up -d", shop)
    (workstation.session / "appswitch/control.sock").unlink()
    assert "no other can start beside it" in workstation.app("up -d", shop).stderr
    assert (workstation.page("shop"), workstation.apps()) == ("shop 1", ["shop", "shop"])


def test_a_logout_that_removes_the_whole_session_directory(workstation):
    shop = workstation.write(workstation.home / "shop")
    workstation.app("up -d", shop)
    workstation.log_out()
    workstation.session.rmdir()
    workstation.app("up -d", shop, "cron")
    workstation.session.mkdir()
    workstation.user.give(workstation.session)
    before = workstation.parts()
    workstation.app("up -d", shop)
    assert (workstation.page("shop"), workstation.parts()) == ("shop 1", before)


def test_up_stops_a_runner_whose_directory_was_removed(workstation):
    shop = workstation.write(workstation.home / "shop")
    with (shop / "app.toml").open("a") as file:
        file.write('restart = "always"\n')
    workstation.app("up -d", shop)
    shutil.rmtree(workstation.home / ".local/state")
    workstation.app("up -d", shop)
    workstation.app("down", shop)
    assert workstation.parts() == []


def test_a_part_whose_own_folder_was_made_again_restarts(workstation):
    shop = workstation.write(workstation.home / "shop")
    with (shop / "app.toml").open("a") as file:
        file.write('dir = "jobs"\n')
    (shop / "jobs").mkdir()
    workstation.app("up -d", shop)
    [_, web] = workstation.parts()
    (shop / "jobs").rmdir()
    (shop / "jobs").mkdir()
    workstation.app("up -d", shop)
    [job, same_web] = workstation.parts()
    assert (job.folder, same_web) == (str(shop / "jobs"), web)


def test_a_sandbox_still_reaches_its_runner_after_a_logout(workstation):
    one, two = (workstation.write(workstation.home / name, name, lock=name) for name in ("one", "two"))
    (two / "app.toml").write_text('[job]\nrun = "sleep 999"\nready = "start"\nopen = 8000\n')
    workstation.app("up -d", one)
    workstation.app(f"up -d --sandbox --read {workstation.command}", two)
    workstation.log_out()
    assert "restarting two too" in workstation.app("up -d", one).stderr
    assert "job" in workstation.app(f"run -- {workstation.command} app ps", two).stdout
