"""Passes the connections that a worker has accepted, but not yet delivered, to the worker that replaces it.

They travel in the buffers of each program's socket pairs, which the supervisor holds. Reading removes them, so
each is delivered once, and no copy stays behind to delay its close.

A connection outlives its client's program. So the supervisor gives the pairs of a program that has exited, and those
that belong to no program, to the first worker, which always runs.
"""

import json
import os
import socket
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

from appswitch.linux.sockets.fd_passing import receive_with_fds, send_with_fds
from appswitch.linux.sockets.tcp import idle_seconds, reset, socket_of
from appswitch.linux.sockets.view import view
from appswitch.model.service import Service
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.table.codec import encode_service, read_service
from appswitch.table.connections.ends import UNIX
from appswitch.trap.calls import accept
from appswitch.trap.events import NOBODY
from appswitch.trap.extension import WorkerExtension
from appswitch.trap.inbound.arrivals import Arrivals
from appswitch.trap.inbound.published_arrivals import PublishedPorts
from appswitch.trap.inspection.socket_finder import SocketFinder
from appswitch.trap.sockets import Listener
from appswitch.trap.supervisor_link import SupervisorLink
from appswitch.trap.transports import full_queue
from appswitch.trap.worker import Worker

#: A message is one descriptor with the JSON of [listener's cookie, what it waits for, details...]. It waits for the
#: peer host's identity header, queue space, or its virtual addresses. Upgrades must keep this format.
_HEADER = "header"
_QUEUE_SPACE = "room"
_ADDRESSES = "note"
#: A client that an extension has accepted, as at a port of `--open`, waits for a route, and has no listener yet.
_ROUTE = "route"
#: The same for a client about which the extension has saved details.
_ROUTE_WITH_DETAILS = "route-details"
#: A local connection waits for space at any worker's listener. Its details are the listener's row and the addresses. If
#: the client is still connecting, its socket's cookie and the arguments of its `SocketFinder` follow.
_LOCAL = "local"
#: A connection waits for its client's data. Its details are the listener's row, the addresses and the client's program.
_DEFERRED = "deferred"
#: The start of the keys under which the pairs are stored.
KEY_PREFIX = "undelivered-"
#: The messages in one socket pair. An ordinary user's buffer is limited to net.core.wmem_max.
_MESSAGES_PER_PAIR = 128


def save(
    worker: Worker,
    supervisor: SupervisorLink,
    arrivals: Arrivals,
    published: PublishedPorts,
    extensions: Sequence[WorkerExtension],
) -> None:
    """Hand all undelivered connections to the supervisor. Call this just before the process exits."""
    by_program = defaultdict(list)
    for listener, fd, details in _undelivered(worker, arrivals, published):
        if listener is not None:
            by_program[listener.program].append((fd, json.dumps([listener.cookie, *details]).encode()))
    for program_number, fd, details in _local(worker, published):
        by_program[program_number].append((fd, json.dumps([0, _LOCAL, *details]).encode()))
    for program_number, fd, details in _deferred(worker):
        by_program[program_number].append((fd, json.dumps([0, _DEFERRED, *details]).encode()))
    for extension in extensions:
        for program_number, fd, details in extension.save():
            kind = _ROUTE_WITH_DETAILS if details else _ROUTE
            by_program[program_number].append((fd, json.dumps([0, kind, *details]).encode()))
    for number, items in by_program.items():
        for start in range(0, len(items), _MESSAGES_PER_PAIR):
            writer, reader = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
            with writer, reader:
                writer.setsockopt(socket.SOL_SOCKET, worker.buffers.option, 4 << 20)
                with suppress(OSError):  # those that fit are still worth keeping
                    for fd, data in items[start : start + _MESSAGES_PER_PAIR]:
                        send_with_fds(writer, data, [fd])
                # The pid keeps a late `forget` of the previous key from dropping this one.
                supervisor.store(f"{KEY_PREFIX}{number}-{os.getpid()}-{start}", number, [reader.fileno()])


def _undelivered(
    worker: Worker, arrivals: Arrivals, published: PublishedPorts
) -> Iterator[tuple[Listener | None, int, list[Any]]]:
    """Yield (listener, descriptor, details) for each. The listener is None if it is closed, or another worker's."""
    listeners = worker.listeners
    for inbound in arrivals.headerless():
        yield listeners.get(inbound.group), inbound.sock.fileno(), [_HEADER, inbound.received.hex()]
    for fd, row, addresses in _waiting_for_space(worker, published):
        if addresses.kind != UNIX:
            yield listeners.get(row.cookie), fd, [_QUEUE_SPACE, *encode_addresses(addresses)]
    for fd, path in worker.receiver.late_carriers.items():
        yield listeners.at_path(path), fd, [_ADDRESSES]


def _waiting_for_space(worker: Worker, published: PublishedPorts) -> list[tuple[int, Service, ConnectionAddresses]]:
    return [*((fd, *details) for fd, details in worker.backlog_waiters.retained.items()), *published.retained()]


def _first_served(worker: Worker, *numbers: int) -> int:
    """Return the first of these programs that this worker serves, or NOBODY."""
    return next((number for number in numbers if number in worker.programs), NOBODY)


def _local(worker: Worker, published: PublishedPorts) -> Iterator[tuple[int, int, list[Any]]]:
    """Yield (program, descriptor, details) for each Unix pair, and each connection for another worker's listener."""
    connects = (each for each in worker.connecting.values() if isinstance(each, full_queue.QueuedConnect))
    connecting = {connect.theirs.fileno(): connect for connect in connects}
    for fd, row, addresses in _waiting_for_space(worker, published):
        details = [encode_service(row).hex(), encode_addresses(addresses)]
        if (connect := connecting.get(fd)) is not None:
            yield connect.end.program, fd, [*details, connect.end.cookie, connect.finder.arguments()]
        elif addresses.kind == UNIX or worker.listeners.get(row.cookie) is None:
            yield _first_served(worker, row.program), fd, details


def _deferred(worker: Worker) -> Iterator[tuple[int, int, list[Any]]]:
    """Yield (program, descriptor, details) for each connection that waits for its client's data."""
    for fd, (row, addresses, _, client) in worker.deferred.items():
        details = [encode_service(row).hex(), encode_addresses(addresses), client]
        yield _first_served(worker, row.program, client), fd, details


def encode_addresses(addresses: ConnectionAddresses) -> list[Any]:
    return [value.hex() if isinstance(value, bytes) else value for value in addresses]


def decode_addresses(fields: list[Any]) -> ConnectionAddresses:
    return ConnectionAddresses._make(bytes.fromhex(value) if isinstance(value, str) else value for value in fields)


def take(supervisor: SupervisorLink, stored: dict[str, list[int]]) -> list[tuple[int, bytes]]:
    """Remove the connections that earlier workers saved from a program's `stored` descriptors, for `resume`."""
    items = []
    for key in [key for key in stored if key.startswith(KEY_PREFIX)]:
        with socket.socket(fileno=stored.pop(key)[0]) as reader:
            while (message := receive_with_fds(reader, socket.MSG_DONTWAIT, 1))[0]:
                items += [(fd, message[0]) for fd in message[1]]
        supervisor.forget(key)
    return items


def resume(worker: Worker, arrivals: Arrivals, extensions: Sequence[WorkerExtension], fd: int, data: bytes) -> None:
    """Continue delivering one connection. The program's listeners must have been recovered first."""
    cookie, *details = json.loads(data)
    listener = worker.listeners.get(cookie)
    if details[0] in (_ROUTE, _ROUTE_WITH_DETAILS):
        if not any(extension.resume(fd, details[1:]) for extension in extensions):
            reset(socket_of(fd))
    elif details[0] == _LOCAL:
        _resume_local(worker, fd, *details[1:])
    elif details[0] == _DEFERRED:
        row = read_service(bytes.fromhex(details[1]))
        worker.deferred.retain(row, fd, decode_addresses(details[2]), details[3], idle_seconds(view(fd)))
    elif listener is None:
        reset(socket_of(fd))
    elif details[0] == _ADDRESSES:
        accept.await_late_addresses(worker, fd)
    elif details[0] == _QUEUE_SPACE:
        arrivals.deliver(worker, listener, socket_of(fd), decode_addresses(details[1:]))
    else:
        try:
            address = view(fd).getpeername()[:2]
        except OSError:  # the peer has reset it
            os.close(fd)
            return
        arrivals.admit(worker, listener, socket_of(fd), address, bytes.fromhex(details[1]))


def _resume_local(
    worker: Worker, fd: int, encoded_row: str, fields: list[Any], cookie: int = 0, finder: Sequence[Any] = ()
) -> None:
    row = read_service(bytes.fromhex(encoded_row))
    addresses = decode_addresses(fields)
    if (end := worker.ends.get(cookie)) is not None and end.program in worker.programs:
        theirs = socket.socket(fileno=fd)
        full_queue.QueuedConnect(worker, row, addresses, end, theirs, SocketFinder(*finder), lambda row, code: None)
        return
    if not cookie:
        full_queue.put(worker, row, fd, addresses)
    os.close(fd)
