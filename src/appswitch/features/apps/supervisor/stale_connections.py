"""Closes the connections that browsers keep alive to a copy of an application that has lost the focus.

Otherwise a reload of http://localhost:PORT would still show that copy. The worker has marked these connections when it
delivered them (`features/apps/worker/focus_mark.py`). Others stay open, such as those of named URLs, psql or a
debugger.
"""

import socket
from collections.abc import Container
from contextlib import suppress

from appswitch.features.apps.worker import focus_mark
from appswitch.switch.policy import cut_sockets
from appswitch.switch.registry import ProgramEntry


def close(entries: list[ProgramEntry], host_ports: Container[int]) -> None:
    """Shut down the marked connections that these programs got at these ports of the host."""
    for sock in cut_sockets.program_sockets(entries):
        with suppress(OSError):  # the client has reset it
            if sock.family != socket.AF_UNIX and focus_mark.has(sock.fileno()) and sock.getsockname()[1] in host_ports:
                sock.shutdown(socket.SHUT_RDWR)
