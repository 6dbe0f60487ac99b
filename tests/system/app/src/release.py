"""A server for tests of deploys, and its clients. SIGTERM ends it at once, so only a drain saves its requests.

The file `release` says at each start what the server does: `broken` exits, `late` exits after it has listened, and
`stuck` never listens. With any other text, it serves, and answers with that text and with $MODE.
"""

import os
import socket
import socketserver
import sys
import time
from pathlib import Path


def await_file(name):
    while not os.path.exists(name):
        time.sleep(0.02)


def serve():
    release = Path("release").read_text()
    answer = f"{os.environ['APPSWITCH_INSTANCE']}:{release}{os.environ.get('MODE', '')}\n".encode()

    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            for _ in self.rfile:
                time.sleep(0.03)
                self.wfile.write(answer)

    print(f"loading {release}")
    if release == "broken":
        sys.exit(3)
    if release == "stuck":
        await_file("never")
    server = socketserver.ThreadingTCPServer(("", 80), Handler)
    if release == "late":
        await_file("crash")
        sys.exit(3)
    server.serve_forever()


def connect():
    return socket.create_connection(("localhost", 80), timeout=60)


def ask(sock):
    sock.sendall(b"\n")
    return sock.recv(100).decode().strip() or "closed"


def answers():
    """Print the different answers to six connections."""
    found = set()
    for _ in range(6):
        with connect() as sock:
            found.add(ask(sock))
    print(*sorted(found))


def load():
    """Print the outcome of one request after another, until the file `end` exists."""
    while not os.path.exists("end"):
        try:
            with connect() as sock:
                print(ask(sock), flush=True)
        except OSError as error:
            print(type(error).__name__, flush=True)
            time.sleep(0.03)


def hold(instance):
    """Keep a connection to one instance until the file `let-go` exists, and then use it once more."""
    while not ask(sock := connect()).startswith(instance):
        sock.close()
    print("holding", flush=True)
    await_file("let-go")
    os.unlink("let-go")
    print(ask(sock))


{"serve": serve, "answers": answers, "load": load, "hold": hold}[sys.argv[1]](*sys.argv[2:])
