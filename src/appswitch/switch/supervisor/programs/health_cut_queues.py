"""Closes the connections that wait for an unhealthy program, as part of `--health-cut`. All functions here block.

A connection waits at the real port, then in a worker, and then in the listener's accept queue. Each stage moves on when
the next has space. So the accept queue is emptied repeatedly, until no connection arrives there any more.

With `--generator kernel`, the program's listener is a TCP socket, and the worker has a Unix listener in front of it.
"""

import os
import select
import signal
import socket
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cache
from typing import NoReturn

from appswitch.linux.sockets import sock_diag, tcp, tcp_reset
from appswitch.linux.sockets.view import View
from appswitch.model.address import is_loopback, unpack
from appswitch.model.service import KERNEL_LISTENER, Service
from appswitch.peer import handoff
from appswitch.peer.backlog_waiters import RETRY_INTERVAL
from appswitch.switch.policy import cut_sockets
from appswitch.switch.policy.cut_sockets import Address
from appswitch.switch.supervisor.listeners.listener_sockets import Holder, borrowed
from appswitch.trap.listeners import queue_export

#: Seconds without a connection after which the queues count as empty. Waiting clients try again well within that time.
_QUIET_TIME = 2.5 * RETRY_INTERVAL
#: The most seconds for one cut. Clients that have chosen this instance by its address may keep coming.
_MAX_TIME = 20.0
#: The shortest and the longest pause between two passes.
_MIN_PAUSE, _MAX_PAUSE = 0.001, 0.05
#: The most connections that one pass takes from a queue, so that the worker serves its other programs in between.
_BATCH = 256
#: Seconds after which an accept() is interrupted, because the program has taken the connection first.
_ACCEPT_TIMEOUT = 0.05


class QueueCut:
    """Empties the queues of the program `program`, which the worker with the index `worker` serves.

    `own_connections` returns the client's and the server's address of the connections that the program has made. Those
    to itself stay, except in a TCP listener's queue, into which nothing can be put back.
    """

    def __init__(
        self, state_dir: str, program: int, worker: int, own_connections: Callable[[], set[tuple[Address, Address]]]
    ) -> None:
        self._state_dir = state_dir
        self._program = program
        self._worker = worker
        self._own_connections = own_connections
        #: The number of connections that were closed.
        self.count = 0
        #: How often a connection was found, whether open or not.
        self._found = 0

    def close_waiting(self, workers: Iterable[int], ports: set[int]) -> None:
        """Close the connections to these ports that wait in these workers for space in an accept queue."""
        for worker in workers:
            with suppress(OSError):  # the worker is being replaced: the next cut retries
                self._abort(queue_export.fetch(self._state_dir, worker), ports)

    def close_queued(
        self, rows: Callable[[], Sequence[Service]], holders: Mapping[int, Holder], stand_ins: Mapping[int, int]
    ) -> None:
        """Empty the accept queues of the listeners that `rows` returns, for as long as it does.

        `holders` says where the program has each, and `stand_ins` has the workers' Unix listeners, both by cookie.
        """
        started_at = last_found_at = time.monotonic()
        pause = _MIN_PAUSE
        while time.monotonic() < min(last_found_at + _QUIET_TIME, started_at + _MAX_TIME):
            before = self._found
            for row in rows():
                with suppress(OSError):  # the listener has closed, or the worker is being replaced
                    if row.cookie in stand_ins:
                        self._empty_unix(stand_ins[row.cookie], row.port)
                    if row.cookie in holders:
                        self._empty(holders[row.cookie], row)
                if self._found == before:  # the program's connections to itself may keep the queue full
                    self.close_waiting([self._worker], {row.port})
            if self._found > before:
                last_found_at = time.monotonic()
                pause = _MIN_PAUSE
            else:
                time.sleep(pause)
                pause = min(2 * pause, _MAX_PAUSE)

    def _empty(self, holder: Holder, row: Service) -> None:
        if row.transport == KERNEL_LISTENER:
            self._reset_handshakes(holder.inode, row)
        with borrowed(holder) as listener:  # only briefly, because a copy keeps it open
            if row.transport == KERNEL_LISTENER:
                self._empty_tcp(listener)
            else:
                self._empty_unix(listener.fileno(), row.port)

    def _empty_unix(self, listener: int, port: int) -> None:
        """Abort the connections in a queue, and have the worker remove those that an earlier pass has aborted."""
        if handoff.poll_now(listener):
            self._abort(queue_export.fetch(self._state_dir, self._worker, listener, _BATCH, prune=True), {port})

    def _reset_handshakes(self, listener_inode: int, row: Service) -> None:
        """Reset this host's clients whose SYN a full queue has dropped. Others would take the space before them."""
        with sock_diag.open_socket() as netlink:
            peers = sock_diag.tcp_connecting_to_listener(netlink, listener_inode)
        inodes = {inode for inode, address in peers.items() if is_loopback(address) or unpack(address) == row.real[0]}
        count = len(inodes - tcp_reset.reset_all(inodes))
        self._found += count
        self.count += count

    def _empty_tcp(self, listener: View) -> None:
        for _ in range(_BATCH):
            if handoff.poll_now(listener.fileno()) != select.POLLIN:
                return
            tcp.reset(tcp.socket_of(_accept(listener)))
            self._found += 1
            self.count += 1

    def _abort(self, queue: Iterable[queue_export.Queued], ports: set[int]) -> None:
        own_connections = cache(self._own_connections)
        for fd, program, addresses in queue:
            endpoints = (addresses.client, addresses.client_port), (addresses.server, addresses.server_port)
            if program != self._program or addresses.server_port not in ports or endpoints in own_connections():
                continue
            self._found += 1
            with socket.socket(fileno=os.dup(fd)) as sock, suppress(OSError):
                if cut_sockets.is_open(sock):
                    cut_sockets.abort(sock, discard=True)
                    self.count += 1


def _accept(listener: View) -> int:
    """Accept from a program's listener, which may be blocking, without changing its flags. Raises OSError."""

    def on_alarm(*_: object) -> NoReturn:
        raise TimeoutError

    signal.signal(signal.SIGALRM, on_alarm)
    signal.setitimer(signal.ITIMER_REAL, _ACCEPT_TIMEOUT, _ACCEPT_TIMEOUT)
    try:
        fd: int = listener._accept()[0]  # type: ignore[attr-defined]
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
    return fd
