"""Reaches Unix sockets whose paths may be too long for a socket address, which holds only 107 bytes."""

import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from appswitch.linux.libc import closing_fd


@contextmanager
def short_address(path: Path) -> Iterator[str]:
    """Yield an address that leads to this path during a `with` block. Raises OSError if its directory is missing."""
    with closing_fd(os.open(path.parent, os.O_PATH | os.O_DIRECTORY)) as directory:
        yield f"/proc/self/fd/{directory}/{path.name}"


def connect(path: Path) -> socket.socket | None:
    """Connect to the stream socket at this path. Return None if that fails."""
    sock = socket.socket(socket.AF_UNIX)
    with suppress(OSError), short_address(path) as address:
        sock.connect(address)
        return sock
    sock.close()
    return None
