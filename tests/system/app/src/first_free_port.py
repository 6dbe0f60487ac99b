"""Listens on the first free port from 5173 on, as Vite does."""

import contextlib
import signal
import socket

for port in range(5173, 5180):
    with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
        signal.pause()
