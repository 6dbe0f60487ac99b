"""Lets as many threads as its argument says wait in accept(). After a line of input, it interrupts each in turn."""

import ctypes
import errno
import signal
import socket
import sys
import threading

libc = ctypes.CDLL(None, use_errno=True)
signal.signal(signal.SIGUSR1, lambda *_: None)
server = socket.create_server(("", 80))
results = []


def wait():
    libc.accept(server.fileno(), None, None)
    results.append(ctypes.get_errno())


threads = [threading.Thread(target=wait) for _ in range(int(sys.argv[1]))]
for thread in threads:
    thread.start()
sys.stdin.readline()
for thread in threads:
    signal.pthread_kill(thread.ident, signal.SIGUSR1)
    thread.join()
print(results.count(errno.EINTR), "interrupted")
