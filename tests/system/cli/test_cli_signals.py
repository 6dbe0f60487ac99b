"""A program inherits ignored and blocked signals as under env(1), also when the launcher hands over to Python."""

import re
import signal
from collections.abc import Collection, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from support import modes
from support.command import installed_command
from support.launcher import launcher_of
from support.switch import Switch
from system.app.folders import Folder
from system.kernel.using import KERNEL, need_hooks

ALL = signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}
#: No shell runs in between, because it would change signals.
LOOK = ["cat", "/proc/self/status", "/proc/self/environ"]

one_mode = pytest.mark.parametrize("mode", modes.possible()[-1:], ids=str)
as_root = pytest.mark.parametrize("mode", [mode for mode in modes.possible() if not mode.program_owner.uid], ids=str)


@pytest.fixture(autouse=True)
def _with_launcher() -> None:
    launcher_of(installed_command())


def set_signals(ignored: Collection[int]) -> None:
    for number in ALL:
        signal.signal(number, signal.SIG_IGN if number in ignored else signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, [signal.SIGUSR1, signal.SIGALRM])


def signals_in(status: str) -> dict[str, int]:
    return {name: int(mask, 16) for name, mask in re.findall(r"^(SigBlk|SigIgn):\t(\w+)", status, re.MULTILINE)}


def seen(switch: Switch, argv: Sequence[str], ignored: Collection[int], **popen: object) -> str:
    person = switch.mode.program_owner
    program = switch.start(argv, "look", person, preexec_fn=partial(set_signals, ignored), **popen)
    assert program.wait() == 0, program
    return program.output()


def assert_native(switch: Switch, argv: Sequence[str], ignored: Collection[int], **popen: object) -> None:
    native = signals_in(seen(switch, ["env", *LOOK], ignored))
    assert len(native) == 2
    assert signals_in(seen(switch, argv, ignored, **popen)) == native


@one_mode
@pytest.mark.parametrize("options", [[], ["--trace=/dev/null"]], ids=["launcher", "python"])
def test_each_disposition_stays_and_no_variable_is_added(switch: Switch, options: list[str]) -> None:
    argv = switch.command_line(LOOK, options=options)
    for ignored in (ALL - {signal.SIGPIPE}, {signal.SIGPIPE}):
        assert_native(switch, argv, ignored)
    names = [set(re.findall(r"[\0\n](\w+)=", seen(switch, argv, ignored))) for ignored in (ALL, ())]
    assert names[0] == names[1]


@pytest.mark.slow
@one_mode
@pytest.mark.parametrize("options", ["--sandbox", "--sandbox --leftovers keep", "--generator ptrace"])
def test_options_keep_the_signals(switch: Switch, options: str) -> None:
    (folder := switch.work / "project").mkdir()
    switch.mode.program_owner.give(folder)
    assert_native(switch, switch.command_line(LOOK, options=options.split()), ALL, cwd=folder)


@pytest.mark.extended
@as_root
def test_the_first_run_and_roots_options_keep_the_signals(new_switch) -> None:
    switch = new_switch()
    assert_native(switch, switch.command_line(LOOK), ALL)
    assert_native(switch, switch.command_line(LOOK, options=["--user", "nobody"]), ALL)
    need_hooks()
    assert_native(switch, switch.command_line(LOOK, options=KERNEL), ALL)


@pytest.mark.slow
@one_mode
def test_an_applications_command_and_parts_inherit_signals(switch: Switch, python: str) -> None:
    with closing(Folder(switch, python, "shop", '[job]\nrun = "sleep 600"\nready = "start"')) as shop:
        app_run = [switch.command_line([])[0], "app", "run", "--", *LOOK]
        assert_native(switch, app_run, ALL, cwd=shop.path)  # it stays, to stop the application afterwards
        shop.wait_nothing_left()
        shop.app("up", "-d", preexec_fn=partial(set_signals, {signal.SIGPIPE, signal.SIGINT}))
        assert_native(switch, app_run, {signal.SIGXFSZ}, cwd=shop.path)  # it becomes the command
        status = Path(f"/proc/{shop.ps()['job']['pid']}/status").read_text()
        standard = (1 << 31) - 1  # the C library may ignore its own signals
        assert signals_in(status)["SigIgn"] & standard == 1 << signal.SIGPIPE - 1  # SIGINT must be able to stop it
