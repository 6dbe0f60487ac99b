"""The socket at which the runner of a sandboxed application serves the commands from inside its sandbox.

It has an abstract address in the host's network namespace, which no sandbox can reach. The switch connects for a
program of that application, and hands the connection to the program.
"""

import os
import socket

from appswitch.control.channel import runner_address

_BACKLOG = 16


def _new_socket() -> socket.socket:
    return socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)


def listen(run_dir: str, copy_digest: str) -> socket.socket:
    """Return the runner's listener. Raises OSError."""
    with _new_socket() as sock:
        sock.bind(runner_address.of("runner", run_dir, os.geteuid(), copy_digest))
        sock.listen(_BACKLOG)
        return sock.dup()


def connect(run_dir: str, uid: int, copy_digest: str) -> socket.socket:
    """Connect without blocking. Any user could listen there, so check the peer. Raises OSError."""
    with _new_socket() as sock:
        sock.connect(runner_address.of("runner", run_dir, uid, copy_digest))
        return sock.dup()
