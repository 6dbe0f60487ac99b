"""`PATH LOG`: relays the Unix socket PATH to Docker's engine, and adds a byte to LOG for each request."""

import contextlib
import os
import re
import socket
import sys
import threading

path, log = sys.argv[1], os.open(sys.argv[2], os.O_WRONLY | os.O_CREAT | os.O_APPEND)


def copy(source, sink):
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            os.write(log, b"." * len(re.findall(rb" HTTP/1\.1\r\n", data)))
            sink.sendall(data)
        sink.shutdown(socket.SHUT_WR)


with socket.create_server(path, family=socket.AF_UNIX) as listener:
    while True:
        client, engine = listener.accept()[0], socket.socket(socket.AF_UNIX)
        engine.connect("/run/docker.sock")
        for pair in ((client, engine), (engine, client)):
            threading.Thread(target=copy, args=pair, daemon=True).start()
