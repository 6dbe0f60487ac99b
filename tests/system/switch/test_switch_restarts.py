"""The keeper and the supervisor restart each other without growing, and a crash loop ends in an error.

`make check WHAT=soak` runs the test of memory with 1,000 restarts (--restarts).
"""

import os
import shutil
import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from appswitch.switch.backoff import MAX_CRASHES
from support import modes
from support.program import wait_until
from support.released import Versions, use
from support.switch import Switch
from support.upgrading import install, up
from system.service.loads import footprint, roles, status

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("mode", modes.possible()[:1], ids=str)]

NewSwitch = Callable[..., Switch]

#: A sitecustomize.py that shortens the backoff, and injects a fault while a file of that name is beside it.
FAULTS = """
import os, sys, time
def is_on(fault):
    return os.path.exists(os.path.join(os.path.dirname(__file__), fault))
if "daemon.succeed" in " ".join(sys.orig_argv):
    while is_on("slow-exec"):
        time.sleep(0.01)
    if is_on("broken-exec"):
        os._exit(4)
from appswitch.switch import backoff
from appswitch.linux.process import processes
backoff.MIN_DELAY = 0.005
def set_process_name(name, real=processes.set_process_name):
    if is_on(name):
        os._exit(3)
    if is_on("resume"):
        sys.modules["appswitch.switch.supervisor.supervisor"].Supervisor.open = lambda _: sys.exit(1)
    real(name)
processes.set_process_name = set_process_name
"""


@pytest.fixture
def faulty(new_switch: NewSwitch, tmp_path: Path) -> Switch:
    """A switch that is not up yet, with `FAULTS` in tmp_path."""
    (tmp_path / "sitecustomize.py").write_text(FAULTS)
    return new_switch(env={"PYTHONPATH": str(tmp_path)})


def restart(switch: Switch, *names: str) -> None:
    """Kill the process of each role in turn, and wait until its replacement is ready."""
    for role in names:
        old = roles(switch)[role]
        os.kill(old, signal.SIGKILL)
        wait_until(lambda: roles(switch).get(role, old) != old, switch.describe)  # noqa: B023


def serve(switch: Switch, python: str) -> None:
    switch.run([python, "-m", "http.server", "80"], name="web")
    switch.wait_service("web")


def assert_served(switch: Switch) -> None:
    switch.check(["curl", "-fsS", "http://web/"], status=0)


@pytest.mark.extended
@pytest.mark.timeout(0)
def test_memory_stays_flat_over_restarts(switch: Switch, python: str, pytestconfig: pytest.Config) -> None:
    serve(switch, python)
    count = pytestconfig.getoption("--restarts")
    keeper, supervisor, files = [], [], []
    for _ in range(count // 2):
        restart(switch, "keeper", "supervisor")
        keeper.append(footprint(roles(switch)["keeper"]))
        supervisor.append(footprint(roles(switch)["supervisor"]))
        files.append(len(list(switch.run_dir.rglob("*"))))
    for role, samples in (("keeper", keeper), ("supervisor", supervisor)):
        print(f"{role} (KiB, descriptors): first {samples[0]}, last {samples[-1]}, peak {max(samples)}")
        assert samples[-1][0] - samples[0][0] < 256, samples  # forking instead adds about 65 KiB in each round
        assert samples[-1][1] - samples[0][1] < 8, samples  # a few belong to queries in progress
    assert files[-1] - files[0] < 12, files  # a worker that is still starting has not made all of its own yet
    assert status(switch)["restarts"] == count
    assert all("keeps exiting" in problem for problem in status(switch)["problems"])
    assert_served(switch)


@pytest.mark.extended
@pytest.mark.parametrize("role", ["supervisor", "keeper"])
def test_repeated_kills_are_reported_and_do_not_stop_the_switch(switch: Switch, role: str) -> None:
    restart(switch, *[role] * MAX_CRASHES)
    [problem] = status(switch)["problems"]
    assert problem.startswith(f"the {role} keeps exiting (the last one was killed by signal 9")


@pytest.mark.extended
def test_supervisor_crash_loop_stops_the_switch_and_keeps_the_programs(
    faulty: Switch, python: str, tmp_path: Path
) -> None:
    daemon = faulty.start([faulty.command_line([])[0], "daemon"], "daemon", faulty.mode.switch_owner)
    wait_until((faulty.run_dir / "state/settings-digest").exists, daemon.__str__)
    serve(faulty, python)
    supervisor = roles(faulty)["supervisor"]
    (tmp_path / "resume").touch()
    os.kill(supervisor, signal.SIGKILL)

    error = f"supervisor crashed {MAX_CRASHES} times in a row (the last one exited with code 1)"
    assert error in faulty.control("status", status=1).stderr
    assert daemon.wait() == 1
    assert f"{error}: see {faulty.run_dir}.log" in daemon.errors()
    assert f"{error}; stopping the switch" in faulty.cli("logs")

    (tmp_path / "resume").unlink()
    assert "adopted programs of an earlier switch (1)" in faulty.cli("up")
    assert_served(faulty)
    faulty.programs[0].stop()
    faulty.cli("down", "--force")
    assert "crashed" not in faulty.control("status", status=1).stderr


@pytest.mark.extended
def test_crash_loop_ends_even_if_the_cleanup_crashes(faulty: Switch, tmp_path: Path) -> None:
    line = [faulty.command_line([])[0], "up", "--foreground"]
    foreground = faulty.start(line, "up", faulty.mode.switch_owner)
    foreground.wait_output("is up in")
    supervisor = roles(faulty)["supervisor"]
    (tmp_path / "appswitch-sup").touch()
    os.kill(supervisor, signal.SIGKILL)
    assert foreground.wait() == 1
    assert "exited with code 3); stopping the switch" in foreground.errors()
    assert "supervisor crashed" in faulty.control("status", status=1).stderr
    (tmp_path / "appswitch-sup").unlink()
    faulty.up()


@pytest.mark.extended
def test_keeper_crash_loop_is_reported_and_retried(faulty: Switch, python: str, tmp_path: Path) -> None:
    faulty.up()
    serve(faulty, python)
    keeper = roles(faulty)["keeper"]
    (tmp_path / "appswitch-keep").touch()
    os.kill(keeper, signal.SIGKILL)
    [problem] = wait_until(lambda: status(faulty)["problems"] or None, faulty.describe)
    assert problem.startswith("the keeper keeps exiting")
    assert_served(faulty)
    (tmp_path / "appswitch-keep").unlink()
    wait_until(lambda: "keeper" in roles(faulty), faulty.describe)


@pytest.mark.extended
def test_restart_survives_a_replaced_or_removed_installation(new_switch: NewSwitch, python: str, public: Path) -> None:
    switch, place = new_switch(), install(public / "replaced", "91")
    assert up(switch, place).returncode == 0
    serve(switch, python)
    shutil.rmtree(place)
    restart(switch, "keeper", "supervisor")
    install(place, "92")
    restart(switch, "keeper", "supervisor")
    assert status(switch)["version"] == "91"
    assert_served(switch)
    assert up(switch, place).returncode == 0
    assert status(switch)["version"] == "92"


@pytest.mark.extended
def test_keeper_is_forked_if_it_cannot_be_executed(faulty: Switch, tmp_path: Path) -> None:
    faulty.up()
    (tmp_path / "broken-exec").touch()
    restart(faulty, "keeper", "supervisor")
    assert "the keeper exited with code 4" in faulty.describe()


@pytest.mark.extended
def test_upgrade_waits_for_a_keeper_that_is_starting(faulty: Switch, tmp_path: Path) -> None:
    faulty.up()
    before = roles(faulty)
    (tmp_path / "slow-exec").touch()
    os.kill(before["keeper"], signal.SIGKILL)
    wait_until(lambda: "keeper" not in roles(faulty), faulty.describe)
    upgrade = faulty.start([faulty.command_line([])[0], "up", "--upgrade"], "upgrade", faulty.mode.switch_owner)
    wait_until(lambda: "upgrades the switch" in faulty.describe(), faulty.describe)
    (tmp_path / "slow-exec").unlink()
    assert upgrade.wait() == 0, upgrade
    assert roles(faulty)["supervisor"] != before["supervisor"]
    assert status(faulty)["restarts"] == 1


@pytest.mark.extended
def test_disabled_features_stay_disabled_after_a_restart(new_switch: NewSwitch) -> None:
    switch = new_switch(env={"APPSWITCH_WITHOUT": "core"})
    switch.up()
    restart(switch, "keeper", "supervisor")
    assert status(switch)["core"] == {"compiled": False, "reason": "APPSWITCH_WITHOUT names core"}


def test_restart_works_after_an_upgrade_from_the_previous_release(
    new_switch: NewSwitch, appswitch_command, python: str, public: Path
) -> None:
    switch, versions = new_switch(), Versions(appswitch_command, public)
    use(switch, versions.released)
    switch.up()
    serve(switch, python)
    restart(switch, "keeper")  # the old version's forked keeper is then not the supervisor's parent
    use(switch, versions.today)
    switch.up("--upgrade")
    restart(switch, "keeper", "supervisor")
    assert_served(switch)


#: A sitecustomize.py that ends `up` as soon as it has detached the switch.
INTERRUPTED = """
import os, signal
from appswitch.switch import startup
del os.environ["PYTHONPATH"]
def run_daemon(*args, real=startup._run_daemon, command=os.getpid()):
    os.kill(command, signal.SIGKILL)
    real(*args)
startup._run_daemon = run_daemon
"""


#: Deletes itself, and so a file of the installation, just before the supervisor starts.
VANISHING = """
import os
from appswitch.switch import startup
def supervise(*args, real=startup._supervise):
    os.unlink(__file__)
    real(*args)
startup._supervise = supervise
"""


@pytest.mark.extended
def test_a_supervisor_starts_although_the_installation_has_changed(new_switch: NewSwitch, tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(VANISHING)
    switch = new_switch(env={"PYTHONPATH": str(tmp_path)})
    switch.up()
    assert not (tmp_path / "sitecustomize.py").exists()
    assert not status(switch)["problems"]


@pytest.mark.extended
def test_a_switch_starts_cleanly_although_its_command_is_interrupted(new_switch: NewSwitch, tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(INTERRUPTED)
    switch = new_switch(env={"PYTHONPATH": str(tmp_path)})
    switch.control("up", status=-signal.SIGKILL)
    (tmp_path / "sitecustomize.py").unlink()
    wait_until(lambda: switch.control("status").returncode == 0, lambda: str(switch.control("status")))
    assert not status(switch)["restarts"]
