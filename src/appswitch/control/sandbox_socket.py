"""The restricted socket, which replaces the control socket inside a sandbox (`run --sandbox`).

It has an abstract address (unix(7)) in the program's own network namespace, so it needs no file, and no other program
can reach it. The protocol is that of the control socket, but the switch answers only a few requests there.
"""

import errno
import socket
from collections.abc import Mapping

from appswitch.model.sandbox.environment import MARKER
lazy from appswitch.launch.confine import is_nested

ADDRESS = b"\0appswitch-sandbox"
#: The socket's kind among the descriptors that `run` hands to the switch.
FD_KIND = "restricted"


def new_socket() -> int:
    """Create the socket in the current network namespace. The switch binds it, and listens on it."""
    return socket.socket(socket.AF_UNIX, socket.SOCK_STREAM).detach()


def is_inside(environ: Mapping[str, str]) -> bool:
    """Return whether this process is in a sandbox, even if its environment was cleared. It only chooses messages."""
    if environ.get(MARKER) == "1":
        return True
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as sock:
        if sock.connect_ex(ADDRESS) not in (0, errno.EAGAIN):  # EAGAIN means that its queue is full
            return False

    return is_nested()  # in the host's namespace, any user could listen at the address
