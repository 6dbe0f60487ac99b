"""`run` under a seccomp profile that refuses a call which confines the program."""

from pathlib import Path

import pytest

from support import filtered, modes

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str)
@pytest.mark.security
def test_a_program_that_cannot_be_confined_does_not_start(switch):
    switch.up()
    for action, call, generator, reason in (
        ("errno", "seccomp", "auto", "system calls cannot be trapped"),
        ("errno", "landlock_restrict_self", "auto", "the program cannot be confined"),
        ("kill", "seccomp", "ptrace", "cannot test the seccomp filter"),
    ):
        command = switch.command_line(["echo", "started"], options=[f"--generator={generator}"])
        profile = [str(Path(command[0]).with_name("python")), "-c", Path(filtered.__file__).read_text(), action, call]
        program = switch.start([*profile, *command], call, switch.mode.program_owner)
        program.wait()
        assert (program.returncode, program.output()) == (125, ""), program
        assert reason in program.errors()
