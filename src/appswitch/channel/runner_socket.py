"""The socket at which the runner of a sandboxed application serves the commands from inside its sandbox.

It has an abstract address in the host's network namespace, which no sandbox can reach. The switch connects for a
program of that application, and hands the connection to the program.
"""

import os
import socket

from appswitch.channel.runner_address import RunnerAddress

_BACKLOG = 16


def _new_socket() -> socket.socket:
    return socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)


def listen(run_dir: str, copy_digest: str) -> list[socket.socket]:
    """Return the runner's listeners. Raises OSError."""
    listeners = RunnerAddress.of("runner", run_dir, os.geteuid(), copy_digest).bind(_new_socket)
    for listener in listeners:
        listener.listen(_BACKLOG)
    return listeners


def connect(run_dir: str, uid: int, copy_digest: str) -> socket.socket:
    """Connect without blocking. Any user could listen there, so check the peer. Raises OSError."""
    with _new_socket() as sock:
        RunnerAddress.of("runner", run_dir, uid, copy_digest).connect(sock)
        return sock.dup()
