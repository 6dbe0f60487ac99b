"""Answers each HTTP request at localhost with its argument: name_server.py PORT TEXT."""

import socket
import sys

listener = socket.create_server(("127.0.0.1", int(sys.argv[1])))
print("ready", flush=True)
while True:
    with listener.accept()[0] as client:
        if client.recv(65536):
            client.sendall(f"HTTP/1.0 200 OK\r\n\r\n{sys.argv[2]}".encode())
