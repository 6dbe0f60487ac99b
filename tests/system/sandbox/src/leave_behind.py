"""Starts one background process for each argument, which names its behaviour, and exits when all are ready.

Each process locks the file of its name in the current folder for as long as it lives, and writes its pid there.
"""

import contextlib
import ctypes
import fcntl
import os
import signal
import sys
import time

CLONE_NEWUSER, CLONE_NEWNET = 0x10000000, 0x40000000
LIFETIME = 120


def close(*fds):
    for fd in fds:
        os.dup2(os.open(os.devnull, os.O_RDWR), fd)


def prepare(kind):
    os.setsid()
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    close(*(() if kind == "reader" else (0, 1, 2)))
    if kind == "polite":
        signal.signal(signal.SIGTERM, lambda *_: os._exit(os.open("terminated", os.O_CREAT)))
    if kind == "nested":
        assert ctypes.CDLL(None).unshare(CLONE_NEWUSER | CLONE_NEWNET) == 0


def hide(lock, report):
    """Execute a file that only root can read. Its user can then no longer inspect this process in /proc."""
    os.set_inheritable(lock, True)
    os.dup2(report, 1)
    os.execv("unreadable-sh", ["sh", "-c", "echo; while [ -e hidden ]; do sleep 1; done"])


def read_terminal():
    """Try each way to the terminal until its input ends, and then save what was read."""
    text = b""
    for path in ("/dev/console", "/dev/tty", 0, 1, 5):
        with contextlib.suppress(OSError):
            text += os.read(path if isinstance(path, int) else os.open(path, os.O_RDONLY | os.O_NOCTTY), 100)
    with open("reading", "wb") as file:
        file.write(text)
    os.rename("reading", "read")


def linger(kind):
    deadline = time.monotonic() + LIFETIME
    while os.path.exists(kind) and time.monotonic() < deadline:
        time.sleep(0.1)


for kind in sys.argv[1:]:
    ready, report = os.pipe()
    if not os.fork():
        lock = os.open(kind, os.O_WRONLY | os.O_CREAT, 0o644)
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        os.write(lock, b"%d" % os.getpid())
        prepare(kind)
        if kind == "hidden":
            hide(lock, report)
        os.write(report, b"x")
        if kind == "reader":
            read_terminal()
        linger(kind)
        os._exit(0)
    os.close(report)
    assert os.read(ready, 1)
