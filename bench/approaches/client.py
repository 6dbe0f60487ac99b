"""A polling HTTP client: `client.py HOST:PORT SECONDS` starts a request at this interval until it is stopped.

Each request resolves the host and connects in its own thread, so one that hangs does not delay the others. Responses
are printed with a monotonic timestamp; failures go to standard error.
"""

import os
import socket
import sys
import threading
import time

TIMEOUT = 1.0


def request(host: str, port: int) -> None:
    try:
        with socket.socket() as sock:
            sock.settimeout(TIMEOUT)
            sock.connect((host, port))
            sock.sendall(b"GET /who HTTP/1.0\r\n\r\n")
            with sock.makefile("rb") as stream:
                head, _, body = stream.read().partition(b"\r\n\r\n")
        if not (head.startswith(b"HTTP/1.1 200 ") and body):
            raise OSError("no valid response")
    except OSError as error:
        os.write(2, f"{error}\n".encode())
    else:
        os.write(1, f"{time.monotonic()} {body.decode()}\n".encode())


def main(endpoint: str, interval: str) -> None:
    host, _, port = endpoint.rpartition(":")
    while True:
        threading.Thread(target=request, args=(host, int(port)), daemon=True).start()
        time.sleep(float(interval))


if __name__ == "__main__":
    main(*sys.argv[1:])
