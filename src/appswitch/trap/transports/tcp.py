"""Connects over TCP on this host, which is the default, without replacing the caller's socket.

The socket is connected to a listener in the caller's own namespace, and the accepted socket then goes to the server.
Epoll registrations, duplicates and options need no special handling. If the program connects to itself, that listener
is the TCP socket that it bound (`own_port`). Otherwise it is one of the worker's (`acceptors`). `deliver` passes the
server's socket to the server.
"""

import errno
import os
import socket
from collections.abc import Callable

from appswitch.linux.sockets.tcp import loopback_pair
from appswitch.model.service import Service
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.table.connections.ends import REMOTE, TCP
from appswitch.trap.addresses.bound_ports import allow_rebinding
from appswitch.trap.listeners.listener_options import read_window
from appswitch.trap.program import cookie_of
from appswitch.trap.sockets import copy_to_remote, name_of, server_family
from appswitch.trap.transports import acceptors, own_port
from appswitch.trap.transports.attempt import Attempt
from appswitch.trap.transports.background import Connect
from appswitch.trap.transports.egress import confirm


def connect(
    attempt: Attempt,
    deliver: Callable[[int, ConnectionAddresses], None],
    addresses: ConnectionAddresses,
    *,
    interrupt: bool = False,
) -> None:
    """Connect the caller's socket inside its namespace, deliver the accepted socket, and answer with the result.

    With `interrupt`, the answer is EINTR, and the next connect() gets the result.
    """
    if not attempt.is_native:
        _connect_by_pair(attempt, deliver, addresses, interrupt=interrupt)
        _answer(attempt, errno.EINTR if interrupt else _result_of_pair(attempt))
        return
    if attempt.is_to_itself and (connection := own_port.connect(attempt, addresses)) is not None:
        addresses = ConnectionAddresses(TCP, *name_of(attempt.sock), addresses.server, addresses.server_port)
    else:
        connection = acceptors.connect(attempt, addresses)
    code, theirs = connection
    _register_and_deliver(attempt, theirs, deliver, addresses, in_progress=interrupt)
    _answer(attempt, errno.EINTR if interrupt else code)


def _answer(attempt: Attempt, code: int) -> None:
    attempt.worker.counters.add("tcp")
    attempt.record_connected("tcp")
    attempt.program.answer(attempt.call, code)


def connect_undecided(
    client: Connect,
    destination: bytes,
    port: int,
    likely: Service | None,
    retain: Callable[[int, ConnectionAddresses], None],
) -> None:
    """Connect to loopback before the server is chosen. `retain` gets an end for any server, sized for `likely`."""
    if not isinstance(client, Attempt):
        with client.local_connection([likely] if likely else []) as (end, complete):
            retain(end.fileno(), ConnectionAddresses(REMOTE, *client.end.local, destination, port))
            complete()
        return
    if likely is not None:
        client.dual, client.window = likely.dual, read_window(likely.cookie)
    addresses = client.note(TCP, client.bound_source(destination) or destination, destination, port)
    if not client.is_native:
        _connect_by_pair(client, retain, addresses, interrupt=False)
        client.program.answer(client.call, _result_of_pair(client))
        return
    code, theirs = acceptors.connect(client, addresses)
    _register_and_deliver(client, theirs, retain, addresses, in_progress=False)
    client.program.answer(client.call, code)


def _register_and_deliver(
    attempt: Attempt,
    theirs: socket.socket,
    deliver: Callable[[int, ConnectionAddresses], None],
    addresses: ConnectionAddresses,
    *,
    in_progress: bool,
) -> None:
    with theirs:
        if attempt.binding:  # from now on the end reserves the port
            attempt.binding |= allow_rebinding(attempt.sock)
            attempt.program.connection_ports.add(attempt.bound_port)
        attempt.register_end(attempt.cookie, TCP, addresses, {}, in_progress=in_progress)
        deliver(theirs.fileno(), addresses._replace(kind=TCP))


def _connect_by_pair(
    attempt: Attempt,
    deliver: Callable[[int, ConnectionAddresses], None],
    addresses: ConnectionAddresses,
    *,
    interrupt: bool,
) -> None:
    """Connect over the host's loopback, because an earlier connect() has replaced the caller's own socket."""
    ours, theirs = loopback_pair(attempt.family, server_family(addresses.server, is_dual=attempt.dual))
    with ours, theirs:
        confirm(ours)
        ours.setblocking(True)
        nonblocking = attempt.copy_settings(ours)
        copy_to_remote(attempt.options(), ours)
        attempt.register_end(cookie_of(ours), REMOTE, addresses, {}, in_progress=nonblocking or interrupt)
        attempt.exchange(ours)
        deliver(theirs.fileno(), addresses._replace(kind=REMOTE))


def _result_of_pair(attempt: Attempt) -> int:
    """Return what the kernel's connect() gives on loopback, where even a non-blocking one completes at once."""
    return errno.EINPROGRESS if attempt.open_flags() & os.O_NONBLOCK else 0
