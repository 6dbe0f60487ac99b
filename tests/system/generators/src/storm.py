"""Sends SIGCHLD and SIGALRM to a process and its newest child, several thousand times a second."""

import os
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path

parent = int(sys.argv[1])
while True:
    newest = Path(f"/proc/{parent}/task/{parent}/children").read_text().split()[-1:]
    for pid in (parent, *map(int, newest)):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCHLD)
            os.kill(pid, signal.SIGALRM)
    time.sleep(0.0001)
