"""`appswitch up --upgrade`: a version installed meanwhile replaces the one that is up, and no program notices."""

import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

import appswitch
from appswitch.control.channel import codec, messages
from support import modes
from support.program import DEADLINE, wait_until
from support.switch import Switch
from support.upgrading import _COMMAND, OURS, install, up
from system.service.loads import Loads, cluster_of_one, roles, status

pytestmark = pytest.mark.starts_first

_HERE = modes.possible()[:2]


@pytest.mark.extended
@pytest.mark.parametrize("mode", _HERE, ids=str)
def test_programs_do_not_notice(new_switch: Callable[..., Switch], python: str, public: Path) -> None:
    switch = new_switch()
    switch.up("--workers", "2", "--range", "10.200.0.0/16", *cluster_of_one())
    with closing(Loads(switch, python, public)) as loads:
        before = roles(switch)
        place = install(public / f"upgrade-{switch.mode}", "97")
        with loads.at_full_speed():
            done = up(switch, place)
        assert done.output() == f"The switch in {switch.run_dir} now runs version 97.\n", done
        assert done.returncode == 0
        assert status(switch)["version"] == "97"
        after = roles(switch)
        assert after.keys() == before.keys() > {"router"}
        # The keeper has become another in place: it is the process that a foreground switch is known by.
        assert {role for role in before if before[role] == after[role]} == {"keeper"}
        before = after
        assert str(place).encode() in Path(f"/proc/{before['keeper']}/cmdline").read_bytes().split(b"\0")
        assert status(switch)["restarts"] == 0
        assert {row["vip"].partition(".")[0] for row in switch.services("web")} == {"10"}, "settings are as they were"
        loads.finish()


@pytest.mark.extended
@pytest.mark.parametrize("mode", _HERE[:1], ids=str)
def test_a_version_that_does_not_work_leaves_the_switch_as_it_is(switch: Switch, python: str, public: Path) -> None:
    with closing(Loads(switch, python, public)) as loads:
        before = roles(switch)
        for name, changes, reason in (
            ("import", {"../router/router": "import nothing_of_that_name"}, "version 98 does not work here"),
            ("format", {"../formats": "READABLE_STATES = (STATE + 1,)"}, "cannot be taken over by version 98"),
            ("start", {"daemon": "def succeed(memory):\n    raise SystemExit(3)"}, "its keeper did not start"),
            ("state", {"registry": "Registry.resume = None"}, "it cannot read the running switch's state"),
        ):
            failed = up(switch, install(public / f"broken-{name}", "98", **changes))
            assert failed.returncode == 1
            [line] = failed.errors().splitlines()
            assert line.startswith("appswitch: ")
            assert reason in line
            wait_until(lambda: "keeper" in roles(switch), lambda: "the keeper's successor")
            after = roles(switch)
            assert {role for role in before if before[role] != after[role]} <= {"keeper"}
            assert status(switch)["version"] == appswitch.__version__
        loads.finish()


@pytest.mark.parametrize("mode", _HERE[:1], ids=str)
def test_a_keeper_that_dies_after_taking_over_is_replaced(switch: Switch, python: str, public: Path) -> None:
    server = switch.run([python, "-m", "http.server", "80"], name="web")
    switch.wait_service("web")
    # Late enough for the old supervisor's children to have exited.
    failed = up(switch, install(public / "dying", "98", keeper="Keeper._loop = lambda _: time.sleep(1)"))
    assert failed.returncode == 1
    assert "version 98 died while taking over" in failed.errors()
    switch.check(["curl", "-fsS", "http://web/"], status=0)
    assert server.returncode is None


@pytest.mark.slow
def test_a_new_keeper_answers_what_is_pending_before_it_takes_over() -> None:
    """Released supervisors kill a keeper whose answer is overdue as soon as it has taken over."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    script = (
        "import os, socket; from appswitch.switch import fd_store, keeper; "
        "link = fd_store.ProcessLink(socket.socket(fileno=0), 0, os.pidfd_open(os.getppid())); "
        "keeper.Keeper(print, {}).take_over(link)"
    )
    with ours, theirs:
        codec.send(ours, messages.DropEntry("port", answer=True))
        codec.send(ours, messages.Down())
        subprocess.run([sys.executable, "-c", script], stdin=theirs, check=True, timeout=DEADLINE)
        assert [type(codec.receive(ours)) for _ in range(2)] == [messages.Dropped, messages.Upgraded]


@pytest.mark.slow
@pytest.mark.parametrize("mode", _HERE[:1], ids=str)
def test_in_the_foreground_and_without_a_switch(new_switch: Callable[..., Switch], public: Path) -> None:
    switch = new_switch()
    place = install(public / "foreground", "99")
    interpreter = str(Path(switch.command_line([])[0]).with_name("python"))
    line = [interpreter, "-P", "-c", _COMMAND, str(place), "up", "--upgrade", "--foreground"]
    first = switch.start(line, "up", switch.mode.switch_owner)
    first.wait_output("is up in")
    assert status(switch)["version"] == "99"
    assert up(switch, OURS.parent).returncode == 0
    assert status(switch)["version"] == appswitch.__version__
    assert first.returncode is None, "whoever started it need not know"
    switch.control("down", status=0)
    assert first.wait(DEADLINE) == 0
