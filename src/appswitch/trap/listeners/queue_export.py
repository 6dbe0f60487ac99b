"""Lets `policy apply --cut` and `--health-cut` inspect the connections that no program has accepted yet.

Only a worker can see into an accept queue: it takes each connection out and puts it back at the end, which preserves
the order. The requesting process (`fetch`) gets copies from the worker (`QueueExport`), so nothing is lost if it dies.
"""

import errno
import os
import select
import socket
import struct
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import ExitStack, closing, suppress
from itertools import islice

from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.sockets import sock_diag
from appswitch.linux.sockets.view import view
from appswitch.model.service import Service
from appswitch.peer import handoff
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.trap.calls import accept
from appswitch.trap.program import cookie_of, namespace_of
from appswitch.trap.worker import Worker

TIMEOUT = 10.0
_BATCH = 64
#: One queued connection on the wire: the server's program, and its addresses.
_ITEM = struct.Struct("=IB16sH16sHQ")
#: A request: the most connections to take from a listener's queue, and whether to remove the closed ones.
_REQUEST = struct.Struct("!I?")
_DONE = b"."

#: A descriptor of the server's socket, valid until the next item is read; the server's program; the virtual addresses.
Queued = tuple[int, int, ConnectionAddresses]


def socket_name(worker: int) -> str:
    """Return the name of a worker's socket in the switch's state directory."""
    return f"queues-{worker}"


def fetch(
    state_dir: str, worker: int, listener: int | None = None, length: int = 0, *, prune: bool = False
) -> Iterator[Queued]:
    """Yield the `length` connections in the accept queue of `listener`; without one, those that the worker retains.

    With `prune`, closed connections are not put back, which makes space for those that wait.
    Raises OSError if the worker does not send all of them.
    """
    with ExitStack() as stack:
        directory = os.open(state_dir, os.O_PATH)  # its path may be too long for a socket address
        stack.callback(os.close, directory)
        sock = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET))
        sock.settimeout(TIMEOUT)
        sock.connect(f"/proc/self/fd/{directory}/{socket_name(worker)}")
        socket.send_fds(sock, [_REQUEST.pack(length, prune)], [] if listener is None else [listener])
        while True:
            data, fds, _, _ = socket.recv_fds(sock, _BATCH * _ITEM.size, _BATCH)
            try:
                if data == _DONE:
                    return
                if not data or len(data) != len(fds) * _ITEM.size:
                    raise OSError(errno.EPROTO, "the worker's answer is incomplete")
                for fd, (program, *addresses) in zip(fds, _ITEM.iter_unpack(data), strict=True):
                    yield fd, program, ConnectionAddresses(*addresses)
            finally:
                for fd in fds:
                    os.close(fd)


class QueueExport:
    """The worker's side. It never blocks. On any failure it closes the connection, which the other side reports.

    `cancel_check` gets the program and the addresses of each dequeued connection. It returns whether that was a health
    check's, which must not mistake this for the program's accept(). `retained_at_ports` returns the connections that
    wait at published ports.
    """

    def __init__(
        self,
        worker: Worker,
        cancel_check: Callable[[int, ConnectionAddresses], bool],
        retained_at_ports: Callable[[], Iterable[tuple[int, Service, ConnectionAddresses]]],
    ) -> None:
        self._worker = worker
        self._cancel_check = cancel_check
        self._retained_at_ports = retained_at_ports
        self._sock = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
        path = f"state/{socket_name(worker.settings.index)}"
        with suppress(FileNotFoundError):
            os.unlink(path)
        with suppress(OSError):  # a full disk must not keep a worker from starting
            self._sock.bind(path)
            self._sock.listen()
            Acceptor(worker.events, self._sock.fileno(), self._admit, worker.handle_fd_shortage).start()

    def _admit(self, fd: int, _address: object) -> None:
        client = socket.socket(fileno=fd)
        # The directory keeps other users out. An accepted socket has its client's namespace: this rejects programs.
        if namespace_of(client) != namespace_of(self._sock):
            client.close()
            return

        def on_request(_events: int) -> None:
            self._worker.events.unwatch(client, handle)
            with client, suppress(OSError):
                self._answer(client)

        handle = self._worker.events.watch(client.fileno(), on_request)

    def _answer(self, client: socket.socket) -> None:
        client.setblocking(False)
        client.setsockopt(socket.SOL_SOCKET, self._worker.buffers.option, handoff.SEND_BUFFER)
        data, fds, flags, _ = socket.recv_fds(client, _REQUEST.size, 1)
        try:
            if flags & socket.MSG_CTRUNC or len(data) != _REQUEST.size:
                return
            with closing(self._rotate(fds[0], *_REQUEST.unpack(data)) if fds else self._retained()) as items:
                while _send_batch(client, items):
                    pass
            client.send(_DONE, socket.MSG_NOSIGNAL)
        finally:
            for fd in fds:
                os.close(fd)

    def _retained(self) -> Generator[Queued]:
        """Yield the connections that wait in this worker, for queue space or for their clients' data."""
        for fd, (row, addresses) in self._worker.backlog_waiters.retained.items():
            yield fd, row.program, addresses
        for fd, row, addresses in self._retained_at_ports():
            yield fd, row.program, addresses
        for fd, deferred in self._worker.deferred.items():
            yield fd, deferred.row.program, deferred.addresses

    def _rotate(self, fd: int, length: int, prune: bool) -> Generator[Queued]:
        """Yield each of at most `length` connections in a listener's queue, and put it back afterwards."""
        worker, sock = self._worker, view(fd)
        if (listener := worker.listeners.of(cookie_of(sock), sock)) is None:
            raise OSError(errno.EINVAL, "not a listener")
        with suppress(accept.ShutDown):
            for _ in range(min(length, sock_diag.unix_queues(worker.diag).get(listener.cookie, 0))):
                _require_spare_descriptors()
                if (taken := accept.dequeue(worker, sock)) is None:
                    return
                server_fd, addresses = taken
                is_check = self._cancel_check(listener.program, addresses)
                is_removed = is_check or (prune and handoff.poll_now(server_fd) & select.POLLHUP)
                try:
                    if not is_check:
                        yield server_fd, listener.program, addresses
                finally:
                    if is_removed:
                        os.close(server_fd)
                        worker.backlog_waiters.wake_one(listener.cookie)
                    else:
                        accept.put_back(worker, listener, server_fd, addresses)


def _require_spare_descriptors() -> None:
    """Raise OSError unless three descriptors are free. Without them, a dequeued connection would be lost."""
    with ExitStack() as stack:
        for _ in range(3):
            stack.callback(os.close, os.eventfd(0))


def _send_batch(client: socket.socket, items: Iterator[Queued]) -> bool:
    """Send the next batch of connections. Returns False if there were none."""
    data, copies = [], []
    try:
        for fd, program, addresses in islice(items, _BATCH):
            copies.append(os.dup(fd))
            data.append(_ITEM.pack(program, *addresses))
        if copies:
            socket.send_fds(client, data, copies)
        return bool(copies)
    finally:
        for fd in copies:
            os.close(fd)
