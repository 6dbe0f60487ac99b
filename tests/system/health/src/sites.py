"""For an actor: a web server that says its label, and clients of it."""

import os
import signal
import threading
import time
from collections import Counter
from contextlib import suppress
from socket import gethostbyname

from __main__ import call, listen


class Site:
    """`status`: of its answers. At SIGTERM it dies; a `graceful` one first has its clients close their connections."""

    def __init__(self, label, pause=0.0, graceful=False):
        self.label, self.pause, self.status, self.ending = label, pause, 200, False
        self.refusal = b""  # the answer to any Host but localhost
        self.requests, self.threads, self.listener = [], [], listen(80, backlog=64)
        threading.Thread(target=self.accept, daemon=True).start()
        if graceful:
            signal.signal(signal.SIGTERM, self.end)

    def accept(self):
        while True:
            thread = threading.Thread(target=self.serve, args=[self.listener.accept()[0]], daemon=True)
            thread.start()
            self.threads.append(thread)

    def serve(self, sock):
        with sock, suppress(OSError):
            while request := sock.recv(4096).decode():
                self.requests.append(request)
                if self.refusal and "Host: localhost\r\n" not in request:
                    sock.sendall(self.refusal)
                    continue
                time.sleep(self.pause)
                last = self.ending or "close" in request
                head = f"HTTP/1.1 {self.status} So\r\nContent-Length: {len(self.label)}\r\n"
                sock.sendall((head + "Connection: close\r\n" * last + "\r\n" + self.label).encode())
                if last:
                    return

    def end(self, *_):
        self.ending = True
        for thread in self.threads:
            thread.join()
        os._exit(0)


def get(sock):
    """The label of who answers, "" when nobody does; closes the socket when it is told to."""
    sock.sendall(b"GET / HTTP/1.1\r\n\r\n")
    head, _, label = sock.recv(4096).decode().partition("\r\n\r\n")
    if "close" in head or not label:
        sock.close()
    return label


def labels(name, times):
    """Of so many new connections, sorted."""
    return "".join(sorted(get(call(name, 80)) for _ in range(times)))


class Load:
    """Clients in threads. `stop` counts labels, and failures under ""."""

    def __init__(self, name, keep_alive=False, clients=4):
        self.address, self.keep_alive, self.answers, self.stopping = gethostbyname(name), keep_alive, [], False
        self.threads = [threading.Thread(target=self.go_on, daemon=True) for _ in range(clients)]
        for thread in self.threads:
            thread.start()

    def go_on(self):
        while not self.stopping:
            try:
                with call(self.address, 80) as sock:
                    self.answers.append(get(sock))
                    while self.keep_alive and sock.fileno() >= 0 and not self.stopping:
                        self.answers.append(get(sock))
            except OSError:
                self.answers.append("")

    def stop(self):
        self.stopping = True
        for thread in self.threads:
            thread.join()
        return Counter(self.answers)
