"""Completes a `DetachedConnect` to an address outside AppSwitch, over the host's network."""

from __future__ import annotations

import errno
import select
import socket
from collections.abc import Callable

from appswitch.model.address import is_v4, unpack
from appswitch.model.telemetry.flow import Flow
from appswitch.peer import tcp
from appswitch.peer.gateway_dialer import DESTINATION_TIMEOUT
from appswitch.table.connections.ends import EGRESS
from appswitch.trap.transports.background import DetachedConnect


def dial(connect: DetachedConnect, started_at: int, flow: Flow, may_use: Callable[[], bool] = lambda: True) -> None:
    """Connect to the address that the program gave. Once established, the connection is refused unless `may_use()`."""
    worker = connect.worker
    destination, port = connect.end.peer

    def finish(code: int) -> None:
        if not code and not may_use():
            code = errno.ECONNREFUSED
        worker.flows.add(flow.ended(code), started_at)
        if code:
            sock.close()
            connect.fail(code)
        else:
            connect.kind = EGRESS
            connect.succeed(sock)

    def on_done() -> None:
        stop()
        finish(errno.ETIMEDOUT if tcp.is_connecting(sock) else sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))

    def abort() -> None:
        stop()
        sock.close()

    family = connect.end.family if is_v4(destination) else socket.AF_INET6
    try:
        sock = connect.new_socket(family)
    except OSError:
        connect.fail(errno.ENOBUFS)
        return
    address = socket.inet_ntop(family, destination) if family == socket.AF_INET6 else unpack(destination)
    if (code := sock.connect_ex((address, port))) == errno.EINPROGRESS:
        stop = worker.wait(sock, select.EPOLLOUT, on_done, DESTINATION_TIMEOUT, on_done)
        connect.abort = abort
    else:
        finish(code)
