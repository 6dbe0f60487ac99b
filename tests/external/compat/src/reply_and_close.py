"""Usage: reply_and_close.py PORT FILE. Sends each client a line, closes the connection, and then creates FILE."""

import socket
import sys
from pathlib import Path

with socket.create_server(("", int(sys.argv[1]))) as listener:
    while True:
        with listener.accept()[0] as client:
            client.sendall(b"hello\n")
        Path(sys.argv[2]).write_bytes(b"")
