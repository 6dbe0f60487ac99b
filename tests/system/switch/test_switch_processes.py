"""Forking the switch's processes."""

import subprocess
import sys

_GENERATIONS = """
import os, sys
from appswitch.switch import processes

def generation(left):
    if left:
        nested(50, lambda: processes.fork("test", lambda: generation(left - 1), (), lambda: None))
        sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))

def nested(depth, call):
    return nested(depth - 1, call) if depth else call()

generation(40)
"""


def test_processes_can_restart_each_other_without_limit():
    done = subprocess.run([sys.executable, "-c", _GENERATIONS], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr[-500:]
