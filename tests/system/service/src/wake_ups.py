"""For an actor: greets at `listener`, and counts how often that wakes it."""

import select
import threading

from __main__ import events, listener

count = []


def watch():
    while True:
        count.append(events(listener, select.POLLIN, 1e6))
        sock, _ = listener.accept()
        sock.sendall(b"hello")
        sock.close()


threading.Thread(target=watch, daemon=True).start()
