"""Clients that send one message and are gone before their server accepts them (src/senders.py)."""

import os
import signal
import socket
import time
from contextlib import contextmanager
from pathlib import Path

from support.modes import ORDINARY
from support.program import DEADLINE, wait_until
from system.service.acting import source

#: Seconds after which the kernel has acknowledged a FIN that nothing holds off, and has forgotten the client's user.
_FIN_ACKNOWLEDGED = 0.1


def numbered(word, count):
    return [f"{word} {number:03}\n" for number in range(count)]


def taught(actor):
    actor(source("senders"))
    return actor


def send_and_exit(actor, name, messages):
    """Connect first and then send, so that a deferring server's full queue holds nobody back."""
    taught(actor)(f"send_each([call({name!r}, 80) for _ in range({len(messages)})], {messages!r})")
    end(actor)


def end(actor):
    actor.program.stdin.close()
    assert actor.program.wait() == 0


def send_from(namespace, endpoint, messages, user=ORDINARY):
    """Send each message by a connection of its own that belongs to `user`, without the switch."""
    for sock, message in zip(namespace.call(lambda: [socket.socket() for _ in messages]), messages, strict=True):
        with sock:
            os.fchown(sock.fileno(), user.uid, user.gid)
            sock.settimeout(DEADLINE)
            sock.connect(endpoint)
            sock.sendall(message.encode())


def workers_of(switch):
    return [process["pid"] for process in switch.ask("status")["processes"] if process["role"].startswith("worker")]


def await_programs(switch, count):
    wait_until(lambda: len(switch.ask("ps")) == count, lambda: str(switch.ask("ps")))


def _is_stopped(pid):
    return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] in "Tt"


@contextmanager
def stalled(*pids):
    """Keep processes from running, for longer than the kernel remembers the user of a client that closes meanwhile."""
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    wait_until(lambda: all(map(_is_stopped, pids)), lambda: f"{pids} to stop")
    try:
        yield
        time.sleep(_FIN_ACKNOWLEDGED)
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)
