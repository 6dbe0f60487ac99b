"""A start command has a terminal, which a foreground `app up` and `app attach` show on the user's."""

import itertools
import os
import re
import shutil
import signal
import subprocess
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from support import modes
from support.program import wait_until
from support.released import Versions
from system.app.fixtures import folder_on, own_host
from system.app.terminals import UsersTerminal

__all__ = ["folder_on", "own_host"]

pytestmark = pytest.mark.slow

CTRL_C, CTRL_Z, DETACH = b"\x03", b"\x1a", b"\x1d"
NUMBERS = itertools.count()
LEAVES_FULL_SCREEN = b"\x1b[?1000l\x1b[?25h\x1b[?1049l"


@pytest.fixture
def terminal():
    with ExitStack() as stack:
        yield lambda *size: stack.enter_context(closing(UsersTerminal(*size)))


@pytest.fixture
def shop(own_host, folder_on):
    folder = folder_on(own_host, f"shop{next(NUMBERS)}")
    shutil.copy(Path(__file__).parent / "src/terminal_user.py", folder.path)
    return folder


@pytest.fixture
def command(python):
    return lambda scene: ["--", str(python), "-S", "terminal_user.py", scene]


def log_in(user):
    """Answer the prompt of the scene `keys`, and return its pid."""
    user.expect(b"Secret: ")
    user.type(b"drowssap\r")
    assert b"drowssap" not in user.expect(b"password:password")
    user.expect(b"pid:")
    return int(user.expect(b" size:30x100"))


def state_of(pid):
    return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0]


def test_keys_prompts_sizes_and_job_control_are_native(shop, terminal, command):
    user = terminal()
    user.start(shop, "up", *command("keys"), shell='"$@"; echo "suspended:$?"; read; fg; echo "code:$?"')
    pid = log_in(user)
    user.type(b"r")
    user.expect(b"key:72")
    user.resize((20, 70))
    user.expect(b"size:20x70")
    for _ in range(2):  # with another key in between, Ctrl-C stays the command's
        user.type(CTRL_C)
        user.expect(b"interrupted")
        user.type(DETACH)
        user.expect(b"key:1d")

    user.type(CTRL_Z)
    user.expect(b"suspended:148")
    assert user.is_restored
    assert state_of(pid) in "Tt"
    user.type(b"\n")
    user.expect(b"continued")
    user.type(b"q")
    user.expect(b"code:7")
    assert user.is_restored
    logs = shop.app("logs").stdout
    assert "main | key:72" in logs
    assert "drowssap" not in logs


@pytest.mark.extended
@pytest.mark.parametrize("presses", [2, 3])
def test_a_second_ctrl_c_kills_a_stuck_server(shop, terminal, command, presses):
    user = terminal()
    up = user.start(shop, "up", *command("keys"))
    log_in(user)
    for _ in range(presses - 1):
        user.type(CTRL_C)
        user.expect(b"interrupted")
    user.type(CTRL_C)
    user.expect(b"stopped by SIGKILL")
    assert (up.wait(), user.is_restored) == (137, True)


@pytest.mark.extended
def test_ctrl_c_is_no_failure(shop, terminal):
    user = terminal()
    up = user.start(shop, "up", "--", "echo begun; exec sleep 600")
    user.expect(b"begun\r")
    user.type(CTRL_C)
    user.expect(b"main * stopped")
    assert up.wait() == 130
    assert b"failed" not in user.output
    shop.wait_nothing_left()


@pytest.mark.extended
def test_a_server_outlives_its_command_until_ctrl_c(shop, terminal):
    user = terminal()
    shop.write("start.sh", "SERVE 3000 &\nuntil ASK 3000 | grep -q main; do :; done\n")
    up = user.start(shop, "up", "--", "sh", "start.sh")
    user.expect(b" is up")
    pid = shop.ps()["main"]["pid"]
    wait_until(lambda: state_of(pid) == "Z", lambda: "the command's exit")
    assert shop.ask("3000") == [f"{shop.path.name}/main#1"]
    user.type(CTRL_C)
    user.expect(b"main * stopped")
    assert (up.wait(), user.is_restored) == (0, True)
    shop.wait_nothing_left()


def test_attach_redraws_a_full_screen_and_detaches(shop, terminal, command):
    starter, first, second = terminal(), terminal((25, 90)), terminal((40, 60))
    up = starter.start(shop, "up", "-d", *command("full"))
    starter.expect(b".localhost:5173")
    assert (up.wait(), starter.is_restored) == (0, True)
    assert b"\x1b[?1049h" not in starter.output

    attach = first.start(shop, "attach")
    first.expect(b"Ctrl-] detaches")
    first.expect(b"\x1b[?1049h\x1b[?25l\x1b[?1000h")
    first.expect(b"size:25x90")
    first.type(DETACH)
    first.expect(LEAVES_FULL_SCREEN)
    first.expect(b"keeps running")
    assert (attach.wait(), first.is_restored) == (0, True)

    attach = first.start(shop, "attach")  # the size is the same this time
    first.expect(b"size:25x89")
    first.expect(b"size:25x90")
    other = second.start(shop, "attach")
    second.expect(b"size:25x60")
    second.type(b"x")
    for user in (first, second):
        user.expect(b"key:x")
    other.send_signal(signal.SIGTERM)
    second.expect(LEAVES_FULL_SCREEN)
    assert (other.wait(), second.is_restored) == (-signal.SIGTERM, True)
    first.expect(b"size:25x90")

    first.type(b"x" + CTRL_C)
    first.expect(LEAVES_FULL_SCREEN)
    first.expect(b"no longer runs")
    assert (attach.wait(), first.is_restored) == (0, True)
    lines = [line.removeprefix("main | ") for line in shop.app("logs").stdout.splitlines() if "main |" in line]
    assert (lines[:4], set(lines[4:])) == (["Tasks", "web", "size:30x100", "listens"], {"key:x"})


@pytest.mark.extended
def test_a_viewer_stays_across_a_restart(shop, terminal, command):
    user = terminal()
    up = user.start(shop, "up", *command("full"))
    user.expect(b"\x1b[6n")
    user.type(b"\x1b[5;1R")
    user.expect(b"size:30x100")
    shop.wait_state("main", "ready")
    restart = shop.start("restart")
    user.expect(LEAVES_FULL_SCREEN)
    user.expect(b"\x1b[6n")
    user.type(b"\x1b[5;1R")
    user.expect(b"size:30x100")
    user.type(b"y")
    user.expect(b"key:y")
    assert restart.wait() == 0
    shop.app("down")
    user.expect(LEAVES_FULL_SCREEN)
    assert (up.wait(), user.is_restored) == (0, True)


@pytest.mark.extended
def test_a_killed_runner_leaves_the_terminal_usable(shop, terminal, command):
    user = terminal()
    up = user.start(shop, "up", *command("full"))
    user.expect(b"\x1b[6n")
    user.type(b"\x1b[5;1R")
    user.expect(b"size:30x100")
    os.kill(shop.runner(), signal.SIGKILL)
    user.expect(LEAVES_FULL_SCREEN)
    user.expect(b"was killed")
    assert (up.wait(), user.is_restored) == (1, True)


@pytest.mark.extended
def test_a_background_job_leaves_the_terminal_alone_until_fg(shop, terminal, command):
    user = terminal()
    user.start(shop, "up", *command("question"), shell='"$@" & read line; echo "shell:$line"; fg')
    user.expect(b"main | terminal:True")
    user.expect(b'waits at "Email:"')
    assert user.is_restored
    user.type(b"mine\n")
    user.expect(b"shell:mine")
    user.expect(b"Email: ")
    user.type(b"ann\r")
    user.expect(b"\nhello ann")


@pytest.mark.extended
def test_a_pipeline_gets_plain_lines(shop, terminal, command):
    user = terminal()
    user.start(shop, "up", *command("question"), shell='"$@" | tee copy')
    user.expect(b"main | terminal:False")
    user.expect(b"main | Email:")
    assert user.is_restored
    user.type(b"ann\n")
    user.expect(b"hello ann")
    assert "main | terminal:False\n" in (shop.path / "copy").read_text()


def test_up_without_a_terminal_shows_a_question_and_how_to_answer(shop, command):
    up = shop.start("up", "-d", *command("question"))
    wait_until(lambda: "echo ANSWER | appswitch app attach" in up.errors(), up.__str__)
    assert "main | terminal:False\nmain | Email:\n" in up.errors()
    assert "at the prompt Email:" in shop.ps()["main"]["detail"]
    attach = shop.start("attach", stdin=subprocess.PIPE)
    attach.stdin.write(b"ann\n")
    attach.stdin.close()
    wait_until(lambda: "hello ann" in shop.app("logs").stdout, attach.__str__)
    assert up.wait() == 0


@pytest.mark.extended
def test_a_debugger_is_found_answered_and_left(shop, terminal, python):
    user = terminal()
    shop.write("stops.py", "import signal\nsignal.signal(signal.SIGTERM, signal.SIG_IGN)\nbreakpoint()\npass\n")
    user.start(shop, "up", "-d", "--", str(python), "stops.py")
    user.expect(b'waits at "(Pdb)": to answer, run `appswitch app attach` in another terminal')
    attach = shop.start("attach", stdin=subprocess.PIPE)
    attach.stdin.write(b"6 * 7\n")
    attach.stdin.close()
    assert (attach.wait(), "main | 42" in attach.output()) == (0, True), attach
    assert "SIGKILL" not in shop.app("down").stderr


@pytest.mark.extended
def test_up_shows_all_of_a_flood_and_a_stuck_attach_holds_nothing_back(shop, terminal, command):
    user, stuck = terminal(), terminal()
    user.start(shop, "up", *command("flood"))
    user.expect(b" is up")
    stuck.start(shop, "attach")
    stuck.expect(b"waiting")
    user.type(b"\r")
    output = user.expect(b"all written")
    assert re.findall(rb" {70,}(\d+)", output) == [b"%d" % number for number in range(100_000)]
    assert len(stuck.expect(b"all written")) < len(output) / 2
    assert shop.app("logs", "--tail", "2").stdout == f"main | {99_999:>79}\nmain | all written\n"


@pytest.mark.extended
def test_a_command_keeps_its_terminal_when_a_script_restarts_it(shop, terminal):
    line = f"test -t 0 && echo has-terminal; exec {' '.join(shop.serving(3000))}"
    assert terminal().start(shop, "up", "-d", "--", line).wait() == 0
    shop.app("up", "-d")
    assert "main | has-terminal" in shop.app("restart").stderr
    assert "main | has-terminal" not in shop.app("up", "-d", "--", f"{line} # changed").stderr


@pytest.mark.extended
def test_the_previous_release_and_this_one_exchange_lines(shop, terminal, command, appswitch_command, public):
    previous = Versions(appswitch_command, public).released(modes.ORDINARY)
    as_previous = ["sh", "-c", f'shift; exec {previous} "$@"', "-"]
    shop.app("up", "-d", *command("question"), under=as_previous)
    user = terminal()
    up = user.start(shop, "up")
    user.expect(b"without a terminal")
    user.type(b"ann\n")
    user.expect(b"main | hello ann")
    user.type(CTRL_C)
    assert up.wait() == 0

    line = "while sleep 0.1; do printf 'one\\ntwo\\n'; done"
    user.start(shop, "up", "--", line)
    user.expect(b"one\r\ntwo")
    follower = shop.start("logs", "--follow", "--tail", "0", under=as_previous)
    follower.wait_output("main | one\nmain | two\n")


@pytest.mark.security
def test_a_sandbox_can_only_draw_on_the_users_terminal(shop, terminal, command):
    user = terminal()
    up = user.start(shop, "up", "--sandbox", *command("escapes"), shell='"$@"; echo "suspended:$?"; fg')
    output = user.expect(b"\x1b[31mred\x1b[0m")
    assert not {0x1B, 0x05, 0x9B, 0x9D}.intersection(output.replace(b"\x1b[0m", b""))
    user.type(b"k")
    user.expect(b"key:6b")
    user.type(CTRL_Z)
    user.expect(b"suspended:148")
    user.expect(b"continued")
    user.type(CTRL_C)
    user.expect(b"main * stopped")
    assert (up.wait(), user.is_restored) == (130, True)
