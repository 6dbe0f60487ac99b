"""Keeps a TCP connect in progress while its server's accept queue is full, as the kernel does by dropping its SYN.

Such a connect is *backlogged*. The program has a placeholder (`background`), so its own timeout can fire, and it cannot
send. No connection exists yet, so the server never sees a client that has given up. Whenever there may be space, the
connect is routed anew.
"""

import errno
import os
from collections.abc import Callable
from functools import partial

from appswitch.model.routing.results import Reach
from appswitch.model.service import Service
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.trap.inspection.socket_descriptors import find_in_family
from appswitch.trap.transports.attempt import Attempt
from appswitch.trap.transports.background import BackgroundConnect
from appswitch.trap.transports.detached import DetachedConnect

#: Starts a detached connect over, and reports a failure through it.
Reroute = Callable[[DetachedConnect], None]

#: Each placeholder takes two ports of the host. While a worker has this many, further connects succeed at once, and
#: their connections wait in the worker (`full_queue`).
MAX_PLACEHOLDERS = 4096
_NO_PORT_LEFT = (errno.EADDRINUSE, errno.EADDRNOTAVAIL)


def begin(attempt: Attempt, row: Service, addresses: ConnectionAddresses, reroute: Reroute, *, interrupt: bool) -> bool:
    """Give the caller a placeholder that waits for the instance `row`, and answer or park the call.

    With `interrupt`, the answer is EINTR. Returns False, and changes nothing, if the caller must keep its own socket.
    """
    if len(attempt.worker.background) >= MAX_PLACEHOLDERS or not _is_replaceable(attempt):
        return False
    try:
        connect = (BackgroundConnect.install if interrupt else BackgroundConnect.begin)(attempt, addresses)
    except OSError as error:
        if error.errno not in _NO_PORT_LEFT:
            raise
        return False
    if interrupt:
        attempt.program.answer(attempt.call, errno.EINTR)
    wait(connect, attempt.reach, row, reroute)
    return True


def _is_replaceable(attempt: Attempt) -> bool:
    """Return whether a placeholder can stand for the caller's socket in every respect."""
    if attempt.scope:
        return False  # only that socket remembers the interface of a link-local address
    if not attempt.program.generator.valid(attempt.call):
        return False
    inode = os.fstat(attempt.sock.fileno()).st_ino
    return find_in_family(attempt.call.tid, attempt.number, inode) is None


def wait(connect: DetachedConnect, reach: Reach, row: Service, reroute: Reroute) -> None:
    """Call `reroute` when the queue of the instance `row` may have space, unless the program has given up by then."""
    worker = connect.worker

    def retry() -> None:
        if connect.is_still_wanted():
            connect.abort = lambda: None
            reroute(connect)

    record = partial(worker.flows.ended, connect.program.number, reach, "tcp", connect.started_at)
    connect.abort = partial(record, row, errno.ETIMEDOUT)
    worker.backlog_waiters.wait(row.cookie, retry)
