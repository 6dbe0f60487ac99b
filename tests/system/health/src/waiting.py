"""For an actor: a server that can stop accepting, and clients that wait for it."""

import select
import threading
import time
from contextlib import suppress


class HangingServer:
    """Answers one request of each connection with the label `a`."""

    def __init__(self, listener):
        self._listener = listener
        self._lock = threading.Lock()
        self.hang, self.resume = self._lock.acquire, self._lock.release
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self):
        self._listener.setblocking(False)
        while select.select([self._listener], [], []):
            with self._lock, suppress(OSError):
                sock = self._listener.accept()[0]
                threading.Thread(target=self._answer, args=[sock], daemon=True).start()

    def _answer(self, sock):
        with sock, suppress(OSError):
            if sock.recv(4096):
                sock.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\na")


def count_open(socks, timeout):
    """Wait until all of these connections have ended, and return how many have not."""
    remaining = {sock.fileno() for sock in socks}
    poll = select.poll()
    for fd in remaining:
        poll.register(fd, select.POLLRDHUP)
    deadline = time.monotonic() + timeout
    while remaining and (ended := poll.poll(max(deadline - time.monotonic(), 0) * 1000)):
        for fd, _ in ended:
            poll.unregister(fd)
            remaining.remove(fd)
    return len(remaining)
