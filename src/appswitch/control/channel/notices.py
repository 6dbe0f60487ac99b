"""The datagrams in which a switch sends a *notice*, one sentence about a part, to the runner of `appswitch app`.

The runner listens at an abstract Unix address, which the switch can derive. Anybody can send there, so the runner
accepts only root and its own user. A datagram without a pid says only that a part's listeners may have changed.
"""

import os
import socket
import struct
from collections.abc import Iterator

from appswitch.control.channel import runner_address

_CREDENTIALS = struct.Struct("iII")  # struct ucred
_MAX_SIZE, _MAX_BATCH = 2048, 64
_CHANGE = b"changed"


def _new_socket() -> socket.socket:
    return socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)


def _send(run_dir: str, uid: int, copy_digest: str, data: bytes) -> None:
    with _new_socket() as sock:
        sock.connect(runner_address.of("notices", run_dir, uid, copy_digest))
        sock.send(data)


def send(run_dir: str, uid: int, copy_digest: str, pid: int, text: str) -> None:
    """Send a notice about the program whose first process is `pid`. Raises OSError if the runner cannot take it."""
    _send(run_dir, uid, copy_digest, f"{pid} {text}".encode())


def send_change(run_dir: str, uid: int, copy_digest: str) -> None:
    """Tell the runner that a part's listeners may have changed. Raises OSError if it cannot take that."""
    _send(run_dir, uid, copy_digest, _CHANGE)


def listen(run_dir: str, copy_digest: str) -> socket.socket:
    """Return the runner's socket. Raises OSError."""
    with _new_socket() as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        sock.bind(runner_address.of("notices", run_dir, os.geteuid(), copy_digest))
        return sock.dup()


def receive(sock: socket.socket) -> Iterator[tuple[int, str]]:
    """Yield the pid and the text of the notices that have arrived. Both are empty for a `send_change`."""
    for _ in range(_MAX_BATCH):
        try:
            # The credentials fill the buffer, so no descriptor can be received.
            data, ancillary, _, _ = sock.recvmsg(_MAX_SIZE, socket.CMSG_LEN(_CREDENTIALS.size), socket.MSG_DONTWAIT)
        except OSError:
            return
        senders = [_CREDENTIALS.unpack(value)[1] for _, kind, value in ancillary if kind == socket.SCM_CREDENTIALS]
        pid, _, text = data.partition(b" ")
        if senders not in ([0], [os.geteuid()]):
            continue
        if pid.isdigit():
            yield int(pid), text.decode(errors="replace")
        elif data == _CHANGE:
            yield 0, ""
