"""Sends requests, given as JSON, to the runner's socket in a folder, and prints the kind of each answer."""

import json
import os
import socket
import sys

os.chdir(sys.argv[1])
for request in sys.argv[2:]:
    with socket.socket(socket.AF_UNIX) as sock:
        sock.connect("runner.sock")
        sock.sendall(len(request).to_bytes(4) + request.encode())
        reader = sock.makefile("rb")
        events = (json.loads(reader.read(int.from_bytes(reader.read(4))))["event"] for _ in range(100))
        print(next(event for event in events if event != "lines"))
