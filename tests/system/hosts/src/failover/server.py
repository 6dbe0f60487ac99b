"""`server.py PORT...` says "served" to clients of HTTP, of git's dumb protocol and of PostgreSQL."""

import socket
import sys
import threading
from contextlib import suppress

REFS = b"0" * 39 + b"1\trefs/heads/served\n"
HTTP_REPLY = b"HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(REFS), REFS)
ERROR = b"SFATAL\0C28000\0Mserved\0\0"
POSTGRESQL_REPLY = b"E" + (4 + len(ERROR)).to_bytes(4) + ERROR


def serve(listener):
    while True:
        with listener.accept()[0] as client, suppress(ConnectionError):
            client.sendall(HTTP_REPLY if client.recv(65536).startswith(b"GET") else POSTGRESQL_REPLY)


for port in sys.argv[1:]:
    threading.Thread(target=serve, args=[socket.create_server(("", int(port)))]).start()
print("ready", flush=True)
