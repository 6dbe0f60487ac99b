"""Network namespaces that programs make themselves, as sandboxes do: inside them all is as natively."""

import os
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from support import modes
from support.program import wait_until
from support.switch import Switch

pytestmark = pytest.mark.slow

FILES = ("listeners.py", "connecting.py", "interrupted.py", "settings.py", "streams.py", "differences.py")
OF_TRAPS = ("accept_with_timeout_and_restart", "other_calls_are_interrupted")
"""What differs wherever a call is trapped (docs/reference/differences.md)."""


@pytest.mark.security
def test_a_sandbox_reaches_itself_alone(switch: Switch, compare: Callable[..., None]) -> None:
    for transport in ("unix", "tcp"):
        compare(switch, "sandbox.py", options=("--transport", transport))


@pytest.mark.extended
@pytest.mark.same_without_core
def test_sysfs_lists_the_programs_interfaces_and_a_sandbox_can_mount_its_own(switch: Switch) -> None:
    script = """
        ip -o link | awk -F'[ :@]+' '{print $2, $1}' | sort; echo
        cd /sys/class/net && for name in *; do echo $name $(cat $name/ifindex); done; echo
        unshare -Urnm sh -c 'mount -t sysfs sys /sys && ls /sys/class/net'
    """
    by_netlink, by_sysfs, in_sandbox = switch.check(["sh", "-c", script], status=0).stdout.split("\n\n")
    assert by_sysfs == by_netlink
    assert "as0" in by_sysfs.split()
    assert "lo" in in_sandbox.split()
    assert "as0" not in in_sandbox


@pytest.mark.extended
@pytest.mark.same_without_core  # it leaves the sockets of sandboxes to Python
@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)
@pytest.mark.parametrize("file", FILES)
def test_scenes_inside_a_sandbox_are_as_natively(switch: Switch, compare: Callable[..., None], file: str) -> None:
    compare(switch, file, nested=True, differing=OF_TRAPS)


WAITS = """
import socket, sys, threading
from sandbox import enter
enter()
server = socket.create_server(("127.0.0.1", 80))
waiting = threading.Thread(target=lambda: print("accepted", server.accept()[1][0], flush=True))
waiting.start()
sys.stdin.readline()
client = socket.create_connection(("127.0.0.1", 80))
waiting.join()
"""


@pytest.mark.extended
@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)
def test_a_waiting_call_in_a_sandbox_survives_the_worker(switch: Switch, python: str, scenes: Path) -> None:
    program = switch.run([python, "-c", WAITS], cwd=scenes, stdin=subprocess.PIPE)
    wait_until(lambda: switch.parked() == 1, lambda: f"an accept() that waits: {program}")
    for row in switch.cli("status", "-o", "json")["processes"]:
        if row["role"].startswith("worker"):
            os.kill(row["pid"], signal.SIGKILL)
    program.stdin.write(b"\n")
    program.stdin.flush()
    assert program.wait() == 0, program
    assert program.output() == "accepted 127.0.0.1\n"
