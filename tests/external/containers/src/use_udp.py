"""`serve PORT TEXT` answers each datagram with a text. `ask HOST PORT` prints that answer, or "silent"."""

import socket
import sys

role, first, second = sys.argv[1:]
with socket.socket(type=socket.SOCK_DGRAM) as sock:
    if role == "serve":
        sock.bind(("", int(first)))
        while True:
            sock.sendto(second.encode(), sock.recvfrom(100)[1])
    sock.settimeout(0.5)
    for _ in range(20):
        sock.sendto(b"?", (first, int(second)))
        try:
            print(sock.recv(100).decode())
            break
        except TimeoutError:
            continue
    else:
        print("silent")
