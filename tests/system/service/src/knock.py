"""Connects to the Unix socket at argv[1], and exits with what it met."""

import socket
import sys

sock = socket.socket(socket.AF_UNIX)
try:
    sock.connect(sys.argv[1])
except PermissionError:
    sys.exit("refused")
sock.settimeout(60)
try:
    sock.sendall(b"me")
    sys.exit("let in" if sock.recv(1) else "closed")
except ConnectionError:
    sys.exit("closed")
