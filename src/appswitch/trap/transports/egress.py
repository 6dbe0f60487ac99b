"""Connects to an address outside AppSwitch, with a socket of the host's network.

For a container, the socket is made in the network namespace that its *engine* (Docker, Kubernetes) gave it. An
`Attempt` is the trapped connect(), and a `Flow` is its record for `appswitch flows`.
"""

import _socket
import errno
import fcntl
import os
import select
import socket
from collections.abc import Callable
from contextlib import closing
from socket import SOL_SOCKET

from appswitch.linux.network import routes
from appswitch.linux.sockets import sockaddr
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.address import is_link_local6, is_loopback
from appswitch.model.telemetry.flow import Flow
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.table.connections.ends import EGRESS
from appswitch.trap.answering.waiting_calls import deadline_of
from appswitch.trap.network import ProgramNetwork
from appswitch.trap.program import Failure, TrappedProgram, cookie_of
from appswitch.trap.sockets import apply_options, name_of
from appswitch.trap.transports.attempt import CLOSED_PORT, Attempt, loopback_address, raw_connect
from appswitch.trap.worker import Worker

#: The events of a socket whose connect() has finished.
CONNECTED = select.EPOLLOUT | select.EPOLLERR


Check = Callable[[_socket.socket, int], None]


def connect(attempt: Attempt, destination: bytes, port: int, flow: Flow, check: Check | None = None) -> None:
    """Start the connection on a new socket, install that in the caller, and answer when it is established or fails.

    `check` gets the new socket and the errno of its connect(). If it raises, the caller's socket stays as it is.
    """
    worker = attempt.worker
    program = attempt.program
    call = attempt.call
    source = shown_source(program, destination)
    attempt.check_unique(source, destination, port)
    with closing(program.network.create_socket(attempt.family, program.owner, attempt.caller)) as new:
        address = encode_address(program.network, attempt.family, destination, port)
        nonblocking = attempt.copy_settings(new)
        apply_options(new, options := attempt.options())
        fcntl.fcntl(new.fileno(), fcntl.F_SETFL, os.O_NONBLOCK)
        code = raw_connect(new.fileno(), address)
        if check is not None:
            check(new, code)
        if nonblocking or code != errno.EINPROGRESS:
            attempt.record(flow.ended(code))
        if code not in (0, errno.EINPROGRESS):
            attempt.restore_options(options)
            raise Failure(code)
        if not nonblocking:
            fcntl.fcntl(new.fileno(), fcntl.F_SETFL, 0)
        attempt.exchange(new)
        real_address, real_port = name_of(new)
        addresses = ConnectionAddresses(
            EGRESS, source or real_address, attempt.bound_port or real_port, destination, port
        )
        attempt.register_end(cookie_of(new), EGRESS, addresses, {}, in_progress=False, sock=new)
        worker.counters.add("egress")
        if nonblocking:
            program.answer(call, errno.EINPROGRESS)
        elif code == 0:
            program.reply(call)
        else:
            wait_established(worker, program, call, os.dup(new.fileno()), lambda code: attempt.record(flow.ended(code)))


def shown_source(program: TrappedProgram, destination: bytes) -> bytes | None:
    """Return the address that the program sees as its own on such a connection, or None if that is the real one."""
    is_engine_first = program.container is not None and program.container.engine_first
    return None if is_engine_first or is_loopback(destination) else program.identity.source_for(destination)


def encode_address(network: ProgramNetwork, family: int, destination: bytes, port: int) -> bytes:
    """Encode the destination. A link-local address gets the network's interface, because the program sees only one."""
    if not is_link_local6(destination):
        return sockaddr.encode(family, destination, port)
    try:
        with network.entered():
            scope = routes.scope_id(destination)
    except OSError as error:
        raise Failure(error.errno or errno.ENETUNREACH) from None
    return sockaddr.encode(family, destination, port, scope)


def wait_established(
    worker: Worker, program: TrappedProgram, call: Call, fd: int, record: Callable[[int], None] = lambda code: None
) -> None:
    """Park a blocking connect() until the socket `fd` is connected or has failed. Takes ownership of `fd`."""
    sock = socket.socket(fileno=fd)
    waiting = worker.pending.park(program, call)
    waiting.at_end(sock.close)
    outcome = errno.ETIMEDOUT  # recorded if the program stops waiting

    def answer() -> None:
        nonlocal outcome
        outcome = sock.getsockopt(SOL_SOCKET, socket.SO_ERROR) or confirm(sock)
        waiting.answer(outcome)

    waiting.at_end(lambda: record(outcome))
    waiting.until(deadline_of(sock, socket.SO_SNDTIMEO), errno.EINPROGRESS)
    # If the call is interrupted, any error stays on the socket for the next call.
    waiting.watch(fd, answer, CONNECTED)


def confirm(sock: _socket.socket) -> int:
    """Call connect() a second time, so that the kernel marks the socket as connected. Returns the errno, or 0."""
    return raw_connect(sock.fileno(), loopback_address(sock.family, CLOSED_PORT, v4=sock.family == socket.AF_INET))
