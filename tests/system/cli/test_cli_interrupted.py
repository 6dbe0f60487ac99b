"""Ctrl-C ends the command without a word, as it ends any program, from its first moment on."""

import signal
import subprocess
import sys
from importlib import metadata

SCRIPT = """
import sys
before = set(sys.modules)
import appswitch.__main__
print(*set(sys.modules) - before)
sys.stdout.flush()
import os
os.kill(os.getpid(), 2)
"""


def run(*before: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([*before, sys.executable, "-c", SCRIPT], capture_output=True, text=True)


def test_ctrl_c_exits_silently_before_other_imports() -> None:
    done = run()
    assert done.returncode == -signal.SIGINT
    assert done.stderr == ""
    assert set(done.stdout.split()) == {"appswitch", "appswitch.__main__"}
    [command] = metadata.entry_points(group="console_scripts", name="appswitch")
    assert command.value == "appswitch.__main__:main"


def test_an_ignored_sigint_stays_ignored() -> None:
    assert run("sh", "-c", 'trap "" INT; exec "$@"', "-").returncode == 0
