"""Rolling restarts, failed and interrupted deploys, and graceful stops. test_app_deploy_variants.py has rarer cases."""

import shutil
import signal
from functools import partial

import pytest

from system.app.deploys import API, MIGRATED_API, progress, rolled, site_on, wait_said
from system.app.fixtures import own_host

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

__all__ = ["own_host", "site_on"]


@pytest.fixture
def site(site_on, own_host):
    return partial(site_on, own_host)


def test_a_restart_rolls_and_fails_no_request(site):
    shop = site("rolls", MIGRATED_API)
    shop.app("up", "-d")
    shop.write("release", "b")
    with shop.load() as errors:
        assert progress(shop.app("restart").stderr) == ["migrate started", "migrate done", *rolled("api.1", "api.2")]
    assert errors == []
    assert shop.answers() == ["1:b", "2:b"]
    with shop.load() as errors:
        assert "draining" not in shop.app("restart", "api", "--all-at-once").stderr
    assert errors != []


@pytest.mark.extended
def test_a_bad_release_halts_and_the_same_command_continues(site):
    shop = site("halts", API)
    shop.app("up", "-d")
    shop.write("release", "broken")
    shop.write("app.toml", API + 'env = { MODE = "+" }')
    with shop.load() as errors:
        for _ in range(2):  # the second attempt must not take the last instance
            said = shop.app("up", "-d", status=1).stderr
            assert "api.1 failed (exit code 3). Its last lines:\napi.1 | loading broken\n" in said
            assert "api.2 is outdated" in said
        assert "ready (outdated)" in shop.app("ps").stdout
        shop.write("release", "b")
        assert progress(shop.app("up", "-d").stderr) == ["api.1 started", "api.1 ready", *rolled("api.2")]
    assert errors == []
    assert shop.outdated() == []


@pytest.mark.extended
def test_a_failed_step_stops_nothing_and_a_crashed_part_returns_as_it_was(site):
    shop = site("step", MIGRATED_API + 'restart = "always"\n[old]\nrun = "SERVE 81"\nneeds = ["migrate"]')
    shop.app("up", "-d", env={"MODE": "+"})
    before = shop.pids()
    shop.write("bad")
    shop.write("app.toml", MIGRATED_API.replace("instances = 2", 'env = { MODE = "-" }'))
    assert "migrate failed" in shop.app("restart", status=1).stderr
    assert sorted(shop.pids().values()) == sorted(before.values())
    shop.crash("api")
    assert shop.answers() == ["1:a+", "2:a+"]
    shop.remove("bad")
    with shop.load() as errors:
        said = shop.app("restart").stderr
    assert errors == []
    assert progress(said)[-4:] == ["api ready", "api.2 draining", "api.2 stopping", "api.2 stopped"]
    assert len(shop.parts_left()) == 1


@pytest.mark.extended
def test_a_step_outlasts_a_hangup_and_a_second_deploy(site):
    shop = site("second", MIGRATED_API.replace("instances = 2", ""))
    shop.write("pause")
    first = shop.start("up", "-d", under=["env", "--default-signal=HUP"])
    shop.wait_in_step()
    first.send_signal(signal.SIGHUP)
    assert first.wait() == -signal.SIGHUP
    assert "nothing was changed" in shop.app("restart", "--timeout", "0", status=1).stderr
    second = shop.start("restart")
    wait_said(second, "waiting, because migrate is still running")
    shop.remove("pause")
    assert second.wait() == 0, second
    assert shop.steps() == ["begin", "end"] * 2


@pytest.mark.extended
def test_a_kill_is_reported_and_deleted_logs_come_back(site, own_host):
    shop = site("kill", '[job]\nrun = "exec SERVE 80"\nready = 80\nenv = { LINGER = 600 }\nstop-timeout = "1s"')
    shop.app("up", "-d")
    [logs] = own_host.work.glob(".local/state/appswitch/apps/*/kill/logs")
    shutil.rmtree(logs)
    assert "stopped by SIGKILL, because it did not exit within 1s" in shop.app("down").stderr
    assert "SIGKILL" in (logs / "job.log").read_text()
