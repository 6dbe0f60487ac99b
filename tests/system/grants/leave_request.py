"""Sends the bytes of its second argument to a Unix socket, behind other connections, and exits without waiting."""

import socket
import sys

print("ready", flush=True)
input()
sockets = [socket.socket(socket.AF_UNIX) for _ in range(50)]
for sock in sockets:
    sock.connect(sys.argv[1])
sockets[-1].sendall(bytes.fromhex(sys.argv[2]))
