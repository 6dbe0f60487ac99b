"""Sends requests, given as JSON, to a runner, and prints the kind of each answer.

The first argument is the folder of the runner's socket, or `sandbox` to get the connection from the switch.
"""

import json
import os
import socket
import sys


def send(sock, text):
    sock.sendall(len(text).to_bytes(4) + text.encode())


def connect(place):
    sock = socket.socket(socket.AF_UNIX)
    if place != "sandbox":
        os.chdir(place)
        sock.connect("runner.sock")
        return sock
    with sock:
        sock.connect("\0appswitch-sandbox")
        send(sock, '{"op": "runner"}')
        [fd] = socket.recv_fds(sock, 100, 1)[1]
    os.set_blocking(fd, True)
    return socket.socket(fileno=fd)


for request in sys.argv[2:]:
    with connect(sys.argv[1]) as runner:
        send(runner, request)
        reader = runner.makefile("rb")
        events = (json.loads(reader.read(int.from_bytes(reader.read(4))))["event"] for _ in range(100))
        print(next(event for event in events if event != "lines"))
