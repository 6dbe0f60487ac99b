"""A part that holds a lock for as long as it runs, and notes in the file `overlaps` if another process has it.

The arguments are the folder of the locks, the part's role, its lock's name, and its version. The role `web` serves
the copy's name and the version at port 8000. It is slow to exit, so a successor that starts too early finds the lock.
"""

import fcntl
import os
import signal
import socket
import sys
import time

locks, role, lock_name, version = sys.argv[1:]
app = os.environ["APPSWITCH_APP"]


def exit_slowly(*_):
    time.sleep(0.3)
    os._exit(0)


signal.signal(signal.SIGTERM, exit_slowly)
signal.signal(signal.SIGHUP, signal.SIG_IGN)
lock = os.open(f"{locks}/{app if app.startswith('extra') else lock_name}-{role}", os.O_CREAT | os.O_RDWR)
try:
    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
except BlockingIOError:
    with open(f"{locks}/overlaps", "a") as overlaps:
        print(app, role, file=overlaps)

server = socket.create_server(("127.0.0.1", 8000 if role == "web" else 9000))
while True:
    try:
        with server.accept()[0] as client:
            client.recv(4096)
            client.sendall(f"HTTP/1.0 200 OK\r\n\r\n{app} {version}".encode())
    except OSError:  # the switch is gone
        time.sleep(0.1)
