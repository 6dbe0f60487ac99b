"""Lets one command at a time decide which copies of a folder run.

The lock is a listening socket with an abstract address. So it is the same in every environment, needs no writable
directory, and is out of a sandbox's reach.
"""

import errno
import os
import socket
import time
from contextlib import suppress

from appswitch.control import wire
from appswitch.control.errors import SwitchError
from appswitch.linux.folder_id import FolderId

_TIMEOUT = 120.0
_RETRY_INTERVAL = 0.02
#: Attempts to reach a holder that does not listen. One of our commands listens right after it has bound.
_MAX_REFUSALS = 100


def acquire(folder: FolderId) -> socket.socket:
    """Wait for a folder's lock, and return the socket that holds it until it is closed. Raises SwitchError.

    Any user can bind the address. If another one has, the command proceeds without the lock.
    """
    address = f"\0appswitch-app/{os.geteuid()}/{folder.file_system}/{folder.inode}"
    lock = socket.socket(socket.AF_UNIX)
    refusals = 0
    while refusals < _MAX_REFUSALS and not _bind(lock, address):
        with socket.socket(socket.AF_UNIX) as waiter:
            waiter.settimeout(_TIMEOUT)
            if waiter.connect_ex(address):
                refusals += 1
                time.sleep(_RETRY_INTERVAL)
                continue
            pid, uid = wire.peer_credentials(waiter)
            if uid != os.geteuid():
                break
            try:
                with suppress(ConnectionError):
                    waiter.recv(1)  # returns when the holder closes its socket
            except TimeoutError:
                lock.close()
                raise SwitchError(
                    f"another command (pid {pid}) is still starting this folder's application: let it finish, or end it"
                ) from None
    return lock


def _bind(lock: socket.socket, address: str) -> bool:
    try:
        lock.bind(address)
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise SwitchError(f"cannot lock the application's folder ({error.strerror}): try again") from None
        return False
    lock.listen(128)
    return True
