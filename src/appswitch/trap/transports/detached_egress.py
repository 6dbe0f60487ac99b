"""Completes a `DetachedConnect` to an address outside AppSwitch, as `egress` does a trapped one."""

import _socket
import errno
import fcntl
import os
import select
import socket
from collections.abc import Callable
from contextlib import suppress

from appswitch.linux.sockets import tcp
from appswitch.model.address import is_v4
from appswitch.model.telemetry.flow import Flow
from appswitch.peer.gateway_dialer import DESTINATION_TIMEOUT
from appswitch.table.connections.ends import EGRESS
from appswitch.trap.program import Failure
from appswitch.trap.sockets import copy_to_remote, name_of
from appswitch.trap.transports import egress
from appswitch.trap.transports.attempt import raw_connect
from appswitch.trap.transports.detached import DetachedConnect


def dial(
    connect: DetachedConnect,
    destination: bytes,
    port: int,
    flow: Flow,
    may_use: Callable[[], bool] = lambda: True,
    create: Callable[[int], _socket.socket] | None = None,
) -> None:
    """Connect over the program's network. Once established, the connection is refused unless `may_use()`.

    `create` returns a socket of this family in another network.
    """
    worker = connect.worker
    flow = flow._replace(transport=connect.flow_transport or flow.transport)

    def record(code: int) -> None:
        worker.flows.add(flow.ended(code), connect.started_at)

    def finish(code: int) -> None:
        if not code and not may_use():
            code = errno.ECONNREFUSED
        record(code)
        if code:
            sock.close()
            connect.fail(code)
            return
        worker.counters.add("egress")
        connect.end.local = egress.shown_source(connect.program, destination) or name_of(sock)[0], connect.end.local[1]
        connect.kind = EGRESS
        connect.succeed(sock)

    def on_done() -> None:
        stop()
        finish(errno.ETIMEDOUT if tcp.is_connecting(sock) else sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))

    def abort() -> None:
        stop()
        sock.close()
        record(errno.ETIMEDOUT)

    family = connect.end.family if is_v4(destination) else socket.AF_INET6
    try:
        address = egress.encode_address(connect.program.network, family, destination, port)
        sock = _new_socket(connect, family, create)
    except (Failure, OSError) as error:
        code = error.errno if isinstance(error, Failure) else errno.ENOBUFS
        record(code)
        connect.fail(code)
        return
    if (code := raw_connect(sock.fileno(), address)) == errno.EINPROGRESS:
        stop = worker.wait(sock, select.EPOLLOUT, on_done, DESTINATION_TIMEOUT, on_done)
        connect.abort = abort
    else:
        finish(code)


def _new_socket(
    connect: DetachedConnect, family: int, create: Callable[[int], _socket.socket] | None
) -> _socket.socket:
    """Return a non-blocking socket with the program's options. Raises Failure or OSError."""
    program = connect.program
    sock = create(family) if create else program.network.create_socket(family, program.owner, connect.caller)
    fcntl.fcntl(sock.fileno(), fcntl.F_SETFL, os.O_NONBLOCK)
    copy_to_remote(connect.end.options, sock)
    if program.network.is_engine_namespace:  # all ports there are the container's, unlike the host's
        with suppress(OSError):
            sock.bind(("", connect.end.local[1]))  # the port that the program sees as its own, unless that is taken
    return sock
