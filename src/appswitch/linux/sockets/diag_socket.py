"""Opens a socket for sock_diag(7). `run` needs only this, and so does not wait for the import of `sock_diag`."""

import socket

_NETLINK_SOCK_DIAG = 4


def open_socket() -> socket.socket:
    """Open a sock_diag socket. It reports on the current network namespace, wherever it is used later."""
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, _NETLINK_SOCK_DIAG)
