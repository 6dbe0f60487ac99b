"""first_free_port.py PORT [reuse]: listens at the first free port from PORT on, as development servers do."""

import itertools
import signal
import socket
import sys

for port in itertools.count(int(sys.argv[1])):
    try:
        listener = socket.create_server(("", port), reuse_port="reuse" in sys.argv)
    except OSError:
        continue
    signal.pause()
