"""Makes a program's connection to itself between the very addresses that it sees, so that /proc/net/tcp lists them.

The TCP socket that the program bound (the *native* one) still listens in its namespace, although the program accepts
from a Unix listener. The caller's socket is connected to it, and the worker accepts that one connection. Anything else
that arrives there is closed.
"""

import errno
import os
import struct
from contextlib import ExitStack, suppress
from socket import IPPROTO_TCP, SO_SNDTIMEO, SOL_SOCKET, TCP_DEFER_ACCEPT

from appswitch.linux.sockets import sockaddr, tcp
from appswitch.linux.sockets.view import View, view
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.trap.program import Failure
from appswitch.trap.sockets import temporary_option
from appswitch.trap.transports.acceptors import HANDSHAKE_TIMEOUT, Connection, accept_peer, drain
from appswitch.trap.transports.attempt import Attempt

#: The SO_SNDTIMEO that keeps a blocking socket from blocking the worker, if a filter of the program drops the SYN.
_SEND_TIMEOUT = struct.pack("qq", 0, int(HANDSHAKE_TIMEOUT * 1_000_000))


def connect(attempt: Attempt, addresses: ConnectionAddresses) -> Connection | None:
    """Connect the caller's socket to the program's own port. Raises Failure with the kernel's objection to an address.

    Returns None, and leaves the socket unconnected, if no native socket receives the connection.
    """
    if not (natives := _natives(attempt)):
        return None
    with ExitStack() as restore:
        restore.enter_context(temporary_option(attempt.sock, SOL_SOCKET, SO_SNDTIMEO, _SEND_TIMEOUT))
        for native in natives:
            drain(native)
            restore.enter_context(temporary_option(native, IPPROTO_TCP, TCP_DEFER_ACCEPT, bytes(4)))
        code = attempt.connect_native(
            sockaddr.encode(attempt.family, addresses.server, addresses.server_port, attempt.scope)
        )
        if code not in (0, errno.EINPROGRESS, errno.ECONNREFUSED):
            raise Failure(code)
        is_timed_out = code == errno.EINPROGRESS and os.get_blocking(attempt.sock.fileno())
        theirs = None if is_timed_out or tcp.has_failed(attempt.sock) else accept_peer(attempt, natives)
    if theirs is None:
        tcp.disconnect(attempt.sock)
        return None
    attempt.program.connection_ports.add(addresses.server_port)
    owner = os.fstat(natives[0].fileno())
    with suppress(OSError):  # the socket then shows the switch's user
        os.fchown(theirs.fileno(), owner.st_uid, owner.st_gid)
    return code, theirs


def _natives(attempt: Attempt) -> list[View]:
    """Return the native sockets that may receive the connection. With SO_REUSEPORT, the kernel picks one of several."""
    program, listeners = attempt.program, attempt.worker.listeners
    own = (listeners.get(row.cookie) for row in attempt.reach.instances if row.program == program.number)
    natives = (view(each.native) for each in own if each is not None and each.native >= 0 and not each.is_shared)
    return list(filter(program.owns, natives))
