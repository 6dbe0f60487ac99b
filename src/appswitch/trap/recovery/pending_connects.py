"""Restarts the connects that an earlier worker left in the background.

The program of each has a *placeholder*, a socket that stays in SYN_SENT.
"""

import _socket
import time
from collections.abc import Mapping
from contextlib import closing, suppress

from appswitch.linux.isolation import namespace
from appswitch.linux.sockets import placeholder, sock_diag
from appswitch.model.address import pack
from appswitch.table.connections.ends import BOUND, REMOTE, SocketRecord
from appswitch.trap.addresses.bound_ports import unbound_name
from appswitch.trap.calls import dispatch, wait_for
from appswitch.trap.inspection.socket_finder import SocketFinder
from appswitch.trap.program import TrappedProgram, read_options
from appswitch.trap.transports.background import BackgroundConnect
from appswitch.trap.worker import Worker


def left_over(worker: Worker) -> dict[int, int]:
    """Return the inodes of the placeholder sockets that an earlier worker left connecting, by cookie."""
    with suppress(OSError):
        return sock_diag.tcp_connecting_to(worker.diag, pack(placeholder.LOOPBACK))
    return {}


def recover(worker: Worker, program: TrappedProgram, placeholders: Mapping[int, int]) -> None:
    """Restart this program's pending connects. `placeholders` is the result of `left_over`."""
    for cookie, inode in placeholders.items():
        end = worker.ends.get(cookie)
        if end is not None and end.program == program.number and end.kind == REMOTE:
            finder = SocketFinder(namespace.of_socket(program.diag.fileno()), inode)
            if (fd := finder.copy()) >= 0:
                with closing(_socket.socket(fileno=fd)) as sock:
                    _recover(worker, program, end, finder, sock)


def _recover(
    worker: Worker, program: TrappedProgram, end: SocketRecord, finder: SocketFinder, sock: _socket.socket
) -> None:
    end.in_progress = False
    end.options = read_options(sock, list(end.options))
    try:
        peer = placeholder.new_peer(placeholder.peer_port(sock))
    except OSError:
        placeholder.fail(sock)
        return
    connect = BackgroundConnect(worker, program, end, finder, sock.getsockname()[1], peer)
    connect.thread = finder.last_holder()
    if end.binding & BOUND:
        connect.bound_address, _ = unbound_name(end)
    if program.options.wait_for:
        wait_for.retarget(connect)
        if wait_for.is_missing(worker, program, *end.peer):
            deadline = time.monotonic() + program.options.wait_timeout
            wait_for.in_background(connect, deadline)
            return
    dispatch.resume(connect, *end.peer, dispatch.ConnectStage.RECOVERED)
