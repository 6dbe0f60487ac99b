"""A machine of a kind that AppSwitch does not know is told in one sentence, by whatever command."""

from collections.abc import Callable

import pytest

from support import modes
from support.switch import Switch


@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str)
def test_an_unknown_architecture_is_reported(new_switch: Callable[..., Switch]) -> None:
    """uname(2) names a 32-bit machine to programs with the personality of one (setarch(8))."""
    switch = new_switch()
    [command, *run] = switch.command_line(["true"])
    for words, status in ((run, 125), (["up"], 1), (["ps"], 1)):
        program = switch.start(["setarch", "linux32", command, *words], "unknown", switch.mode.switch_owner)
        assert program.wait() == status, program
        assert program.errors().startswith("appswitch: AppSwitch needs Linux on x86_64 or aarch64, and ")
        assert len(program.errors().splitlines()) == 1
