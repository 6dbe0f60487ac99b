"""Shares a listener's SO_RCVBUF with other workers, because the client's worker makes the handshake (`transports.tcp`).

The value is stored as the target of a symbolic link below the run directory, which is the current directory.
"""

from __future__ import annotations

import os
from contextlib import suppress
from socket import SO_RCVBUF, SOL_SOCKET

from appswitch.table.ends import Options

OPTION = (SOL_SOCKET, SO_RCVBUF)


def publish(cookie: int, options: Options) -> None:
    """Publish a listener's receive buffer size, unless it has the default."""
    if OPTION in options:
        withdraw(cookie)
        with suppress(OSError):  # the disk is full, so its connections may be slow
            os.symlink(options[OPTION].hex(), _path(cookie))


def withdraw(cookie: int) -> None:
    with suppress(OSError):
        os.unlink(_path(cookie))


def read(cookie: int) -> bytes | None:
    try:
        return bytes.fromhex(os.readlink(_path(cookie)))
    except OSError:
        return None


def _path(cookie: int) -> str:
    return f"state/window-{cookie}"  # as in native/local.c
