"""Outside clients that verify every answer and never retry."""

import random
import socket
import threading
import time
from collections import Counter
from contextlib import contextmanager

from support.program import DEADLINE
from system.gateway.edge import exposed

#: For actors. Answers each line with the label and that line. It dies at SIGTERM, with whatever it has open.
#: A `busy` one has a short queue and pauses between accepts, so that connections wait for room.
ANSWER = """
def answer(label, busy=False):
    listener = listen(80, backlog=1 if busy else 128)
    def converse(sock):
        with sock, sock.makefile("rb") as lines:
            for line in lines:
                sock.sendall(label.encode() + b" " + line)
    def accept():
        while True:
            sock, _ = listener.accept()
            threading.Thread(target=outcome_of, args=[lambda sock=sock: converse(sock)], daemon=True).start()
            time.sleep(0.03 * busy)
    threading.Thread(target=accept, daemon=True).start()
"""


def published(port):
    """Options of `run`. With `spread`, an instance on the gateway's host is not preferred."""
    return [*exposed(port), "--balance", "spread"]


class Traffic:
    """`answers` counts by label. Each of `failures` names the operations that ran during its connection."""

    def __init__(self, namespace, address, seed):
        self._namespace, self._address, self._seed = namespace, address, seed
        self.answers, self.failures, self.connections = Counter(), [], 0
        self.operations = ["the start"]
        self._lock, self._stopping = threading.Lock(), threading.Event()

    @property
    def requests(self):
        with self._lock:
            return self.answers.total() + len(self.failures)

    @contextmanager
    def running(self, clients):
        threads = [
            threading.Thread(target=self._namespace.call, args=[lambda number=number: self._client(number)])
            for number in range(clients)
        ]
        for thread in threads:
            thread.start()
        try:
            yield self
        finally:
            self._stopping.set()
            for thread in threads:
                thread.join()

    def _client(self, number):
        """Every third client keeps its connections for up to 40 requests."""
        rng = random.Random(f"{self._seed} {number}")
        while not self._stopping.is_set():
            self._connection(rng, rng.randint(2, 40) if number % 3 == 0 else 1)

    def _connection(self, rng, requests):
        first, began, step, label = len(self.operations) - 1, time.monotonic(), "connect", None
        with self._lock:
            self.connections += 1
        try:
            with socket.create_connection(self._address, DEADLINE) as sock, sock.makefile("rb") as lines:
                for count in range(1, requests + 1):
                    step, request = f"request {count}", rng.randbytes(rng.choice((8, 100, 2000))).hex().encode() + b"\n"
                    sock.sendall(request)
                    said, _, echo = lines.readline().partition(b" ")
                    if echo != request or label not in (None, said):
                        raise OSError("a wrong answer" if said else "closed without an answer")
                    label = said
                    with self._lock:
                        self.answers[label.decode()] += 1
                    time.sleep(rng.uniform(0, 0.06))
        except OSError as error:
            self.failures.append(
                f"{time.strftime('%X')}, during {', then '.join(self.operations[first:])} "
                f"(after {self.operations[max(0, first - 1)]}): {error} at {step}, "
                f"{time.monotonic() - began:.2f} s into the connection, instance {label and label.decode()}"
            )
            self._stopping.wait(0.1)
