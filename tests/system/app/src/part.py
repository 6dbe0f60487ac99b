"""A part for tests. It appends what happens to it to $EVENTS, and answers any request with its identity."""

import contextlib
import os
import signal
import socket
import sys
import time

NAME = os.environ.get("APPSWITCH_PART", "?")


def note(event):
    with open(os.environ["EVENTS"], "a") as file:
        file.write(f"{NAME} {event}\n")


def on_term(*_):
    time.sleep(float(os.environ.get("LINGER", "0")))  # so that a part that is stopped too early ends first
    note("stopped")
    os._exit(0)


def ask(target):
    host, _, port = target.rpartition(":")
    try:
        with socket.create_connection((host or "localhost", int(port)), timeout=20) as sock:
            sock.sendall(b"GET / HTTP/1.0\r\n\r\n")
            return sock.makefile().read().rpartition("\n")[2]
    except OSError as error:
        return type(error).__name__


def serve(address):
    signal.signal(signal.SIGTERM, on_term)
    note("started")
    while (gate := os.environ.get("GATE")) and not os.path.exists(gate):
        time.sleep(0.02)
    host, _, port = address.rpartition(":")
    note("listening")
    listener = socket.create_server((host or "127.0.0.1", int(port)))
    print("serving")  # not flushed
    while True:
        with listener.accept()[0] as client, contextlib.suppress(OSError, IndexError):
            target = client.recv(65536).decode().split()[1][1:]
            who = f"{os.environ['APPSWITCH_APP']}/{NAME}#{os.environ['APPSWITCH_INSTANCE']}"
            is_ill = os.path.exists(os.environ.get("ILL", "")) and not target
            answer = f"HTTP/1.0 {503 if is_ill else 200} -\r\n\r\n{ask(target) if target else who}"
            client.sendall(answer.encode())


def relay(via, target):
    host, _, port = via.rpartition(":")
    with socket.create_connection((host or "localhost", int(port)), timeout=20) as sock:
        sock.sendall(f"GET /{target} HTTP/1.0\r\n\r\n".encode())
        return sock.makefile().read().rpartition("\n")[2]


if sys.argv[1] == "serve":
    serve(sys.argv[2])
for word in sys.argv[2:]:  # "ask": TARGET, or VIA>TARGET to have a part ask
    print(relay(*word.split(">")) if ">" in word else ask(word))
