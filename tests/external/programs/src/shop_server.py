"""The guide's `api` or `web`. Each answers with its name, followed by the answer of the part that it needs."""

import os
import socket

PART = os.environ["APPSWITCH_PART"]
PORT, NEEDED_PORT = {"api": (3000, 6379), "web": (8000, 3000)}[PART]

listener = socket.create_server(("127.0.0.1", PORT))
while True:
    with listener.accept()[0] as client:
        if not client.recv(65536):
            continue
        with socket.create_connection(("localhost", NEEDED_PORT)) as needed:
            needed.sendall(b"PING\r\n")
            answer = needed.recv(65536).splitlines()[-1]
        client.sendall(b"HTTP/1.0 200 OK\r\n\r\n%s %s" % (PART.encode(), answer))
