"""On a hardened machine, the errors and `doctor` name the limit that prevents a sandbox."""

from pathlib import Path

import pytest

from support import modes, needs

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("mode", modes.MODES[1:2], ids=str)
def test_a_limit_on_namespaces_is_named(new_switch):
    needs.sandboxes()
    needs.writable_sysctls()
    switch = new_switch()
    script = (Path(__file__).parent / "src/without_ipc_namespaces.sh").read_text()
    command = ["unshare", "--map-current-user", "--keep-caps", "sh", "-c", script, "sh", switch.command_line([])[0]]
    program = switch.start(command, "limited", modes.ORDINARY)
    assert program.wait() == 0, program
    assert program.errors().count("a limit on namespaces is reached") == 2, program
    assert "--sandbox does not work, because user.max_ipc_namespaces is 0" in program.output()
    assert "applications cannot keep their logs in /usr/appswitch" in program.output()
