"""Places orders at one address until SIGTERM, as two clients: one connects for each request, and one keeps connections.

The arguments are the host, the port and the Host header. Each request prints its kind of client, its start and its end
on the monotonic clock, and its outcome.
"""

import http.client
import os
import signal
import sys
import threading
import time

PAUSE = 0.1
host, port, host_header = sys.argv[1:]
ending = threading.Event()


def request(connection):
    connection.request("POST", "/orders", headers={"Host": host_header})
    response = connection.getresponse()
    return f"{response.status} {' '.join(response.read().decode().split())}"


def order(connection):
    """Send a request, and repeat it once if the server has closed a kept connection."""
    if connection.sock is not None:
        try:
            return request(connection)
        except ConnectionError:
            connection.close()
    return request(connection)


def run(kind):
    connection = http.client.HTTPConnection(host, int(port), timeout=30)
    while not ending.wait(PAUSE):
        started_at = time.monotonic()
        try:
            outcome = order(connection)
        except (OSError, http.client.HTTPException) as error:
            outcome = type(error).__name__
            connection.close()
        if kind == "new":
            connection.close()
        os.write(1, f"{kind} {started_at} {time.monotonic()} {outcome}\n".encode())


signal.signal(signal.SIGTERM, lambda *_: ending.set())
clients = [threading.Thread(target=run, args=[kind]) for kind in ("new", "kept")]
for client in clients:
    client.start()
for client in clients:
    client.join()
