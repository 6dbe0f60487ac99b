"""Sends itself many signals whenever a writer closes the FIFO in its argument, and then writes their number to that."""

import os
import signal
import sys
from pathlib import Path

SIGNALS = 20_000

signal.signal(signal.SIGUSR1, lambda *_: None)
requests = Path(sys.argv[1])
while True:
    requests.read_text()
    for _ in range(SIGNALS):
        os.kill(os.getpid(), signal.SIGUSR1)
    requests.write_text(str(SIGNALS))
