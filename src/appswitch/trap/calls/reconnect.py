"""Routes a connect again while its program holds a stand-in socket (placeholder): for a new port, or a new worker."""

from __future__ import annotations

import _socket
from collections.abc import Mapping
from contextlib import closing, suppress

from appswitch.linux import clock, namespace, placeholder, sock_diag
from appswitch.model.address import pack
from appswitch.model.routing.results import Reach
from appswitch.table.ends import REMOTE, End
from appswitch.trap.calls import detached_route
from appswitch.trap.program import TrappedProgram, read_options
from appswitch.trap.socket_finder import SocketFinder
from appswitch.trap.transports import remote
from appswitch.trap.transports.background import BackgroundConnect
from appswitch.trap.worker import Worker

#: Which options were set is not stored, so the next worker copies those that programs commonly set.
_COMMON_OPTIONS = [
    (_socket.IPPROTO_IP, _socket.IP_TOS),
    *((_socket.IPPROTO_TCP, name) for name in (_socket.TCP_NODELAY, _socket.TCP_USER_TIMEOUT)),
    *((_socket.IPPROTO_TCP, name) for name in (_socket.TCP_KEEPIDLE, _socket.TCP_KEEPINTVL, _socket.TCP_KEEPCNT)),
]


def resolve(connect: BackgroundConnect, started_at: int) -> None:
    def reach(decision: Reach, port: int) -> None:
        rows = connect.worker.balancer.order(decision, connect.program)
        connect.worker.balancer.count(rows)
        remote.dial(connect, decision, port, rows, started_at)

    detached_route.execute(connect, started_at, reach)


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


def _recover(worker: Worker, program: TrappedProgram, end: End, finder: SocketFinder, sock: _socket.socket) -> None:
    end.in_progress, end.options = False, read_options(sock, _COMMON_OPTIONS)
    try:
        peer = placeholder.new_peer(placeholder.peer_port(sock))
    except OSError:
        placeholder.fail(sock)
        return
    resolve(BackgroundConnect(worker, program, end, finder, sock.getsockname()[1], peer), clock.now())
