"""Prints each signal that it gets and each line that it reads, and exits with 7 at the line "exit"."""

import os
import signal
import threading

NUMBERS = (signal.SIGINT, signal.SIGWINCH, signal.SIGCONT, signal.SIGRTMIN, signal.SIGRTMAX)


def report():
    while True:
        number = signal.Signals(signal.sigwait(NUMBERS))
        size = " {1}x{0}".format(*os.get_terminal_size(0)) if number == signal.SIGWINCH else ""
        os.write(1, f"got {number.name}{size}.\n".encode())


signal.signal(signal.SIGINT, signal.SIG_DFL)
signal.pthread_sigmask(signal.SIG_BLOCK, NUMBERS)
threading.Thread(target=report, daemon=True).start()
os.write(1, b"started.\n")
while (line := os.read(0, 100)) != b"exit\n" and line:
    os.write(1, b"read " + line)
os._exit(7)
