"""Fetches http://web/ again and again, until /run/enough is there. One connection stays open all the time."""

import os
import socket
import time


def fetch(sock):
    with sock:
        sock.sendall(b"GET / HTTP/1.0\r\n\r\n")
        assert b" 200 " in sock.makefile("rb").read()


held = socket.create_connection(("web", 80))
print("connected", flush=True)
while not os.path.exists("/run/enough"):
    fetch(socket.create_connection(("web", 80)))
    time.sleep(0.1)
fetch(held)
fetch(socket.create_connection(("web", 80)))
print("noticed nothing")
