"""`appswitch daemon`, signalled as the unit says. tests/external/installed has it under a real systemd."""

import signal
import socket
from collections.abc import Callable

import pytest

from support import modes
from support.command import installed_command
from support.program import DEADLINE, Program
from support.switch import Switch


@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)
def test_a_restart_keeps_the_programs_and_a_stop_ends_the_switch(new_switch: Callable[..., Switch]) -> None:
    switch = new_switch()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(switch.base / "notify"))
        manager.settimeout(DEADLINE)

        def start(**env: str) -> Program:
            env["NOTIFY_SOCKET"] = manager.getsockname()
            daemon = switch.start([str(installed_command()), "daemon"], "daemon", modes.MYSELF, env)
            assert manager.recv(999).startswith(b"READY=1\n")
            return daemon

        first = start()
        program = switch.run(["sh", "-c", "echo ready; exec sleep 600"])
        program.wait_output("ready")
        first.process.send_signal(signal.SIGUSR2)
        assert first.wait() == 0
        second = start(APPSWITCH_WORKERS="2")
    assert "keeps its old settings" in second.errors()
    assert [(row["pid"], row.get("problem")) for row in switch.ask("ps")] == [(program.pid, None)]
    program.kill()
    assert second.terminate() == 0
    assert not switch.run_dir.exists()
