"""The setting `restart` lets a test's programs start before it takes their switch down."""

import pytest

from support import modes, needs
from support.settings import kinds
from support.switch import Switch

pytestmark = [pytest.mark.tooling, pytest.mark.not_in("restart", reason="tests the setting itself")]

#: It computes for a while, as a server does that loads its code, and only then listens.
SLOW_SERVER = """
import signal, socket, time
while time.process_time() < 0.3: pass
listener = socket.create_server(("", 8000))
signal.pause()
"""


@pytest.fixture
def listed_at_restart(switch, monkeypatch):
    """Return a function that applies the setting, and returns each program's ports at the moment of the restart."""
    monkeypatch.setattr(kinds, "open_switches", [switch])
    restart, listed = Switch.restart, {}

    def record_and_restart(switch):
        listed.update({row["name"]: row["services"] for row in switch.ask("ps")})
        restart(switch)

    def apply_setting():
        kinds.Restart().before_checks()
        return listed

    monkeypatch.setattr(Switch, "restart", record_and_restart)
    return apply_setting


def run_late(switch, argv, **keywords):
    """Start a program whose `appswitch run` is a second late, as on a busy machine."""
    delayed = ["sh", "-c", 'sleep 1; exec "$@"', "sh", *switch.command_line(argv, **keywords)]
    (project := switch.work / "project").mkdir()  # a sandbox cannot start in the home folder
    switch.mode.program_owner.give(project)
    switch.programs.append(switch.start(delayed, "late", switch.mode.program_owner, cwd=project))
    return switch.programs[-1]


@pytest.mark.parametrize("mode", modes.possible()[-1:], ids=str)  # a sandbox needs an ordinary user
@pytest.mark.parametrize("option", ["--generator=seccomp", "--generator=ptrace", "--sandbox"])
def test_a_program_that_has_not_registered_yet_is_awaited(switch, listed_at_restart, option):
    if option == "--sandbox":
        needs.sandboxes()
    program = run_late(switch, ["sleep", "600"], name="late", options=[option])
    assert listed_at_restart() == {"late": []}
    assert program.returncode is None
    assert [row["name"] for row in switch.ask("ps")] == ["late"]


def test_a_server_that_is_loading_is_awaited(switch, listed_at_restart, python):
    switch.run([python, "-c", SLOW_SERVER], name="web")
    assert listed_at_restart() == {"web": [8000]}


def test_a_short_program_ends_before_the_restart(switch, listed_at_restart):
    switch.run(["sleep", "600"], name="idle")
    program = run_late(switch, ["true"])
    assert "idle" in listed_at_restart()
    assert program.returncode == 0
