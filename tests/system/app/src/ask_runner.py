"""Sends requests, given as JSON, to a runner, and prints the kind of each answer.

The first argument is the folder of the runner's socket, or `sandbox` to get the connection from the switch. A list
of requests is sent at once.
"""

import json
import os
import socket
import sys


def send(sock, message):
    texts = map(json.dumps, message if isinstance(message, list) else [message])
    sock.sendall(b"".join(len(text).to_bytes(4) + text.encode() for text in texts))


def answers(sock):
    reader = sock.makefile("rb")
    while length := reader.read(4):
        if (event := json.loads(reader.read(int.from_bytes(length)))["event"]) != "lines":
            yield event


def connect(place):
    sock = socket.socket(socket.AF_UNIX)
    if place != "sandbox":
        os.chdir(place)
        sock.connect("runner.sock")
        return sock
    with sock:
        sock.connect("\0appswitch-sandbox")
        send(sock, {"op": "runner"})
        [fd] = socket.recv_fds(sock, 100, 1)[1]
    os.set_blocking(fd, True)
    return socket.socket(fileno=fd)


for request in sys.argv[2:]:
    with connect(sys.argv[1]) as runner:
        send(runner, json.loads(request))
        print(next(answers(runner), "closed"))
