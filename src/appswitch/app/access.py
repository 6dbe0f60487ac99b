"""Decides who may control an application: its user, but no program with an allow list or a sandbox.

A caller is known by the network namespace of its socket. An accepted Unix socket is in the namespace of its client's.
"""

import socket
from contextlib import suppress

from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import CheckNamespace
from appswitch.launch import confine
from appswitch.linux.isolation import namespace

REFUSAL = (
    "a program with an allow list or a sandbox cannot control an application, nor can one in a network namespace that "
    "the switch does not know: run this command outside of it"
)


def peer_may_control(run_dir: RunDir, connection: socket.socket) -> bool:
    """Return whether the client of an accepted connection may control an application of this switch."""
    cookie = namespace.cookie(connection.fileno())
    return cookie == _own_cookie() or _is_unconfined(run_dir, cookie)


def check_caller(run_dir: RunDir) -> None:
    """Raise SwitchError if this process may not control an application. Its runner checks that too, if it has one."""
    if confine.is_nested() and not _is_unconfined(run_dir, _own_cookie()):
        raise SwitchError(REFUSAL)


def _own_cookie() -> int:
    with socket.socket(socket.AF_UNIX) as sock:
        return namespace.cookie(sock.fileno())


def _is_unconfined(run_dir: RunDir, cookie: int) -> bool:
    with suppress(SwitchError):  # the switch is down
        return client.request(run_dir, CheckNamespace(cookie=cookie))["result"] is True
    return False
