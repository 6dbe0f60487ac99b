"""Greets each client with its argument, then echoes: echo_server.py PORT GREETING [DELAY]."""

import socket
import sys
import threading
import time


def serve(client: socket.socket) -> None:
    with client:
        client.sendall(sys.argv[2].encode())
        while data := client.recv(65536):
            client.sendall(data)


time.sleep(float(sys.argv[3]) if sys.argv[3:] else 0)
listener = socket.create_server(("0.0.0.0", int(sys.argv[1])))
print(f"{sys.argv[2]} is listening", flush=True)
while True:
    threading.Thread(target=serve, args=(listener.accept()[0],), daemon=True).start()
