"""A server for tests of the focus. Each argument is KIND:PORT, with a function below as KIND; answers name the copy."""

import contextlib
import itertools
import os
import socket
import sys
import threading

APP = os.environ["APPSWITCH_APP"].encode()


def echo(sock, _):
    while data := sock.recv(65536):
        sock.sendall(APP + b" " + data)


def greet(sock, number):
    sock.sendall(b"%s greets %d\n" % (APP, number))
    echo(sock, number)


def http2(sock, number):
    """Sends SETTINGS at once, as gRPC's servers do. The file `ended` says that a connection has ended."""
    try:
        sock.sendall(b"\0\0\0\4\0\0\0\0\0")
        echo(sock, number)
    finally:
        open("ended", "w").close()


def web(sock, _):
    """Answers requests on a connection that stays open. /listen/PORT starts another server."""
    while data := sock.recv(65536):
        if data.startswith(b"GET /listen/"):
            start(f"echo:{int(data.split()[1].rpartition(b'/')[2])}")
        sock.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(APP), APP))


def start(argument):
    kind, _, port = argument.partition(":")
    listener = socket.create_server(("127.0.0.1", int(port)))

    def serve(sock, number):
        with sock, contextlib.suppress(OSError):
            globals()[kind](sock, number)

    def accept():
        for number in itertools.count(1):
            threading.Thread(target=serve, args=(listener.accept()[0], number)).start()

    threading.Thread(target=accept).start()


for word in sys.argv[1:]:
    start(word)
threading.Event().wait()
