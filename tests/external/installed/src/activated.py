"""A service of Type=notify with a watchdog. It answers at systemd's socket and at its own port 81."""

import os
import select
import socket

assert os.environ["LISTEN_PID"] == os.environ["WATCHDOG_PID"] == str(os.getpid())
listeners = [socket.socket(fileno=3), socket.create_server(("", 81))]
manager = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
manager.connect(os.environ["NOTIFY_SOCKET"])
manager.send(b"READY=1")
while True:
    manager.send(b"WATCHDOG=1")
    for listener in select.select(listeners, [], [], 0.2)[0]:
        with listener.accept()[0] as connection:
            connection.sendall(b"%d" % connection.getsockname()[1])
