"""connect(2): executes the routing decision with one of the transports.

A refusal is a native connect() to a port where nothing listens, in the program's own namespace: so the kernel plays
the rest of the scene (EINPROGRESS, poll events, SO_ERROR) as it always does.
"""

from __future__ import annotations

import _socket
import errno
import fcntl
import json
import os
import random
import socket
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from socket import AF_INET, AF_INET6, AF_UNIX, IPPROTO_TCP, SO_DOMAIN, SOL_SOCKET

from appswitch.linux import sock_diag, sockaddr
from appswitch.linux.seccomp import Call
from appswitch.linux.sockopt import SO_ERROR
from appswitch.model.address import is_loopback, is_v4, pack, unpack
from appswitch.model.containers.container import DOCKER_DNS
from appswitch.model.flow import NO_LISTENER
from appswitch.model.routing import cluster_ip
from appswitch.model.routing.decision import ByGateway, Decision, Deny, Leave, Reach, Refuse
from appswitch.model.service import KERNEL_LISTENER, Service
from appswitch.peer import handoff
from appswitch.peer.handoff import Note
from appswitch.table.ends import REMOTE, TCP, UNIX, End
from appswitch.trap import memory, options, receive_windows
from appswitch.trap.calls import reconnect, unknown_port, waiting
from appswitch.trap.calls.accept import to_waiting_call
from appswitch.trap.program import Borrowed, Failure, TrappedProgram, as_int
from appswitch.trap.sockets import Listener
from appswitch.trap.transports import egress, full_queue, remote, tcp, unix
from appswitch.trap.transports.attempt import Attempt, inside, raw_connect
from appswitch.trap.transports.background import BackgroundConnect
from appswitch.trap.transports.gateway import GatewayConnect
from appswitch.trap.transports.local_failover import offer
from appswitch.trap.worker import Handler, Worker

_DNS = 53
_DOCKER_DNS = pack(DOCKER_DNS)
_NOBODY_PORT = 0  # nothing can listen there
_TCP_SYN_SENT, _TCP_CLOSE = 2, 7
# plain numbers: comparing with the enumerations of `socket` costs
_INET, _INET6 = int(AF_INET), int(AF_INET6)
_UNSPEC = bytes(2)
#: Sockets by which glibc asks a resolver of the host, who does not know our names, instead of sending a query: nscd(8),
#: nss-resolve(8).
_SIDE_DOORS = (b"/var/run/nscd/socket", b"/run/systemd/resolve/io.systemd.Resolve")
#: What a native socket's state makes of a connect(); EINVAL: it was shut down while one was in progress.
_ITS_OWN_STATE = (errno.EINPROGRESS, errno.EISCONN, errno.EINVAL)


def connect(worker: Worker, program: TrappedProgram, call: Call, began: int = 0) -> None:
    connect_to(worker, program, call, _read_address(program, call, as_int(call.a2)), connect, began)


def connect_to(
    worker: Worker, program: TrappedProgram, call: Call, raw: bytes | None, again: Handler, began: int = 0
) -> None:
    """Connect the socket of a call's first argument to these bytes of an address; `again` does so anew.

    `began`: when the call came, if it has waited since.
    """
    with Attempt(worker, program, call, program.borrow(call, call.a0)) as attempt:
        attempt.began = began or attempt.began
        if not attempt.examine():
            _not_tcp(attempt, raw)
            return
        sock, cookie, family, end = attempt.sock, attempt.cookie, attempt.family, attempt.used
        connects = _names_family(raw)
        if end is None and cookie in program.refused:
            program.refused.discard(cookie)
            if connects:
                _tell_of_refusal(sock, family)
        if not connects:
            _disconnect(worker, program, call, sock, end)
            return
        if (background := worker.background.get(cookie)) is not None and background.connect_again(attempt):
            return
        if end is not None and not end.closed and _connected_before(worker, program, call, sock, end):
            return
        destination, port = _destination(raw or b"", family)
        if family == _INET6 and end is None and is_v4(destination) and _v6_only(sock):
            raise Failure(errno.ENETUNREACH)
        if memory.monitor.is_low():
            raise Failure(errno.ENOBUFS)
        if program.options.wait_for:
            destination = waiting.meant(worker, program, destination, port)
            if waiting.hold(attempt, destination, port, raw or b"", again):
                return
        _go(attempt, destination, port)


def _not_tcp(attempt: Attempt, raw: bytes | None) -> None:
    if attempt.worker.listeners.of(attempt.cookie, attempt.sock) is not None:
        _names_family(raw)
        raise Failure(errno.EISCONN)
    if raw and raw[2:].rstrip(b"\0") in _SIDE_DOORS and attempt.sock.getsockopt(SOL_SOCKET, SO_DOMAIN) == AF_UNIX:
        raise Failure(errno.ENOENT)
    attempt.program.proceed(attempt.call)


def _read_address(program: TrappedProgram, call: Call, length: int) -> bytes | None:
    """The bytes of the address; None where the memory is not there (an error only if the socket is ours)."""
    if not 0 < length <= sockaddr.LARGEST:
        return b""
    try:
        return program.read(call, call.a1, length)
    except OSError:
        return None


def _names_family(raw: bytes | None) -> bool:
    """Whether it does; an address of AF_UNSPEC disconnects. All that is asked of it when the socket is connected."""
    if raw is None:
        raise Failure(errno.EFAULT)
    if len(raw) < 2:
        raise Failure(errno.EINVAL)
    return raw[:2] != _UNSPEC


def _destination(raw: bytes, family: int) -> tuple[bytes, int]:
    given = int.from_bytes(raw[:2], "little")
    if len(raw) < (sockaddr.IN_SIZE if family == _INET else sockaddr.IN6_MINIMUM):
        raise Failure(errno.EINVAL)
    if given != family:
        raise Failure(errno.EAFNOSUPPORT)
    return sockaddr.decode(raw)


def _v6_only(sock: Borrowed) -> bool:
    return bool(sock.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY))


def _tell_of_refusal(sock: Borrowed, family: int) -> None:
    """One that was in progress and refused: the next connect() gives that error, once, which the kernel knows."""
    code = raw_connect(sock.fileno(), inside(family, _NOBODY_PORT, v4=family == _INET))
    if code:
        raise Failure(code)


# sockets that have been through connect() before ----------------------------------------------------------


def _connected_before(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed, end: End) -> bool:
    """Answer 0 once after EINPROGRESS, then EISCONN, as TCP does; False when the socket may be connected anew."""
    if end.kind == UNIX:
        if not end.in_progress:
            raise Failure(errno.EISCONN)
        waiting = worker.connecting.get(end.cookie)
        if waiting is not None:
            if fcntl.fcntl(sock.fileno(), fcntl.F_GETFL) & os.O_NONBLOCK:
                raise Failure(errno.EALREADY)
            waiting.park(program, call, sock)
            return True
        code = sock.getsockopt(SOL_SOCKET, SO_ERROR)
        if code:  # reset meanwhile, and not asked for: TCP tells of it here, and may then be connected anew
            end.closed = True
            worker.ends.note_closed(end.cookie)
            raise Failure(code)
        end.in_progress = not program.reply(call)
        return True
    if end.in_progress and end.kind != TCP and _state(sock) in (_TCP_CLOSE, _TCP_SYN_SENT):
        end.in_progress = False  # an earlier worker began it, and it has failed or is still pending
    if end.in_progress:
        end.in_progress = not program.reply(call)
        return True
    if worker.remote_connects and remote.connect_again(worker, program, call, sock, end):
        return True
    # a TCP socket knows its own state
    state = _state(sock)
    if state == _TCP_CLOSE and end.kind != TCP:
        if (code := sock.getsockopt(SOL_SOCKET, SO_ERROR)) not in (0, errno.ECONNRESET, errno.EPIPE):
            raise Failure(code)  # the result of a non-blocking connect()
        return False
    if state == _TCP_SYN_SENT:
        if fcntl.fcntl(sock.fileno(), fcntl.F_GETFL) & os.O_NONBLOCK:
            raise Failure(errno.EALREADY)
        egress.wait_established(worker, program, call, os.dup(sock.fileno()))
        return True
    nobody = inside(end.family, _NOBODY_PORT, v4=end.family == _INET)
    code = raw_connect(sock.fileno(), nobody)
    if state == _TCP_CLOSE and code in (errno.EINPROGRESS, errno.ECONNREFUSED):
        if code == errno.EINPROGRESS:
            raw_connect(sock.fileno(), nobody)  # takes the refusal: the next connect() would be given it
        worker.ends.forget(end.cookie)  # it is over, its error was told: the kernel has begun a new connection
        return False
    if code:
        raise Failure(code)
    program.reply(call)
    return True


def _state(sock: Borrowed) -> int:
    return sock.getsockopt(IPPROTO_TCP, socket.TCP_INFO, 1)[0]


def _disconnect(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed, end: End | None) -> None:
    """connect(AF_UNSPEC). Never native on a host's socket: that would set it free to be connected elsewhere."""
    if end is None or end.kind == TCP:
        code = raw_connect(sock.fileno(), bytes(16))
        if end is not None:
            worker.ends.forget(end.cookie)
        if code:
            raise Failure(code)
    else:
        if (background := worker.background.get(end.cookie)) is not None:
            background.close()
        try:
            sock.shutdown(socket.SHUT_RDWR)
        except OSError:
            pass  # it was not connected
        end.closed = True
        worker.ends.note_closed(end.cookie)
    program.reply(call)


# what becomes of it --------------------------------------------------------------------------------------


def _go(attempt: Attempt, destination: bytes, port: int) -> None:
    if port == _DNS and not _is_own_dns_server(attempt, destination):
        _ask_switch(attempt, destination, port)
        return
    decision = attempt.worker.decide(attempt.program, destination, port)
    if not isinstance(decision, cluster_ip.Translate):
        _carry_out(attempt, destination, port, decision)
        return
    first, decide = (
        random.randrange(len(decision.service.endpoints) or 1),
        partial(attempt.worker.decide, attempt.program),
    )
    attempt.cluster_ip = destination, port
    attempt.fallbacks = cluster_ip.choices(decision.service, attempt.cluster_ip, first, decide)
    _carry_out(attempt, *next(attempt.fallbacks))


def _carry_out(attempt: Attempt, destination: bytes, port: int, decision: Decision) -> None:
    if type(decision) is not Reach:
        attempt.worker.flows.audit_decision(decision, attempt.program.number, (destination, port))
    if isinstance(decision, Reach):
        _reach(attempt, decision, port)
    elif isinstance(decision, ByGateway):
        attempt.cluster_ip = None  # the gateway is asked for the address that the program sees
        flow = attempt.flow(destination, port).decided(decision)
        GatewayConnect(_in_background(attempt, destination, port), decision, flow, attempt.began).start()
    elif isinstance(decision, Leave):
        egress.join(attempt, destination, port, attempt.flow(destination, port).decided(decision))
    elif isinstance(decision, Refuse) and decision.error == errno.ECONNREFUSED and not decision.cluster_ip:
        _refuse_unless_unlisted(attempt, destination, port, decision)
    else:
        _reject(attempt, destination, port, decision)


def _is_own_dns_server(attempt: Attempt, destination: bytes) -> bool:
    """A container that keeps its engine's resolvers may serve DNS itself, on loopback or at its own address."""
    engine = attempt.program.engine
    if engine is None or not engine.container.owns_port_53 or destination == _DOCKER_DNS:
        return False
    own = attempt.worker.table.sandboxes.of(engine.container)
    return is_loopback(destination) or (own is not None and own.attachment(destination) is not None)


def _engine_listens(program: TrappedProgram, destination: bytes, port: int) -> bool:
    """Whether a container that shares the sandbox, but runs natively, serves this port of loopback."""
    if program.engine is None or not is_loopback(destination):
        return False
    try:
        return port in sock_diag.tcp_ports_listening(program.engine.diag)
    except OSError:
        return False


def _in_background(attempt: Attempt, destination: bytes, port: int) -> BackgroundConnect:
    source = attempt.source_name(attempt.program.identity.source_for(destination))
    return BackgroundConnect.begin(attempt, Note(REMOTE, *source, destination, port))


def _refuse_unless_unlisted(attempt: Attempt, destination: bytes, port: int, refusal: Refuse) -> None:
    """Refuse, unless the table lacks a listener: a native container's, or a new one on another host."""
    if _engine_listens(attempt.program, destination, port):
        egress.join(attempt, destination, port, attempt.flow(destination, port)._replace(transport="egress"))
    elif until := unknown_port.deadline(attempt.worker, attempt.program, destination, port):
        background, flow = _in_background(attempt, destination, port), attempt.flow(destination, port)
        unknown_port.wait(background, until, flow, attempt.began, partial(reconnect.resolve, background, attempt.began))
    else:
        _reject(attempt, destination, port, refusal)


def _reject(attempt: Attempt, destination: bytes, port: int, decision: Deny | Refuse) -> None:
    flow = attempt.flow(destination, port)
    attempt.worker.flows.rejected(attempt.program.identity, decision, (destination, port), flow, attempt.began)
    if decision.error != errno.ECONNREFUSED:
        raise Failure(decision.error)
    nobody = inside(attempt.family, _NOBODY_PORT, v4=is_v4(destination))
    code = attempt.connect_native(nobody) if attempt.is_native else errno.ECONNREFUSED
    if code == errno.EINPROGRESS:
        attempt.program.note_refused(attempt.cookie)
    raise Failure(code if code in _ITS_OWN_STATE else errno.ECONNREFUSED)


def _reach(attempt: Attempt, reach: Reach, port: int) -> None:
    worker = attempt.worker
    ordered = reach.instances
    if len(ordered) > 1:
        ordered = worker.balancer.order(reach, attempt.program)
        worker.balancer.count(ordered)
    source = attempt.bound_source(reach.destination) if attempt.bound_to else reach.source
    note = Note(UNIX, *attempt.source_name(source or reach.source), reach.destination, port)
    try_instances(attempt, reach, ordered, note)


def try_instances(attempt: Attempt, reach: Reach, ordered: Sequence[Service], note: Note) -> None:
    """The picked instance, or the next one when it refuses; the error only when all have failed."""
    worker, port = attempt.worker, note.server_port
    attempt.reach = reach
    taken, full, untried = offer(
        worker, ordered, partial(_reserve, attempt), (ConnectionRefusedError, FileNotFoundError)
    )
    if taken is not None:
        row, slot = taken
        if isinstance(slot, Listener):
            _join(attempt, row.transport, partial(to_waiting_call, worker, slot), note)
        else:
            with closing(slot):
                _join(attempt, row.transport, partial(_by_carrier, slot), note, queued=True)
        return
    code = _go_remote(attempt, untried, note) if untried else errno.ECONNREFUSED
    if code == 0:
        return
    if full:
        program, call = attempt.program, attempt.call
        _note_server(attempt, full[0])
        full_queue.wait(
            attempt, full[0], note, lambda: worker.handle(partial(connect, began=attempt.began), program, call)
        )
    elif (fallback := next(attempt.fallbacks, None)) is not None:
        attempt.row, attempt.to = None, 0
        _carry_out(attempt, *fallback)
    elif code == errno.ECONNREFUSED:
        rest = worker.decide(attempt.program, reach.destination, port)
        # A listener that was closed a moment ago may have been nearer than another one of its program.
        if isinstance(rest, Reach) and not set(rest.instances) <= set(reach.instances):
            _reach(attempt, rest, port)
        else:
            _reject(attempt, reach.destination, port, Refuse(NO_LISTENER, service=reach.instances[0].label))
    else:
        raise Failure(code)


def _reserve(attempt: Attempt, row: Service) -> Listener | _socket.socket:
    """Return the instance's listener if a thread waits in its accept(), or else a carrier in its accept queue."""
    listener = _note_server(attempt, row)
    if listener is not None and listener.waiting and attempt.worker.listeners.accepting.has_waiters(listener):
        return listener
    return handoff.open_carrier(row.listener)


def _note_server(attempt: Attempt, row: Service) -> Listener | None:
    """Have the attempt know of whom it goes to what a TCP connection takes; the listener, if it is this worker's."""
    listener = attempt.worker.listeners.get(row.cookie)
    attempt.row, attempt.dual, attempt.to = row, row.dual, row.program
    attempt.window = listener.options.get(receive_windows.OPTION) if listener else receive_windows.read(row.cookie)
    return listener


def _go_remote(attempt: Attempt, rows: Sequence[Service], note: Note) -> int:
    """The first of these that can be had, the rest when it fails; the error of the last when none can, else 0.

    This host's own instances among them are reached as others are, at their real ports.
    """
    try:
        remote.join(attempt, rows, note)
    except Failure as failure:
        return failure.errno
    return 0


def _join(attempt: Attempt, asked_by_service: str, deliver: unix.Deliver, note: Note, *, queued: bool = False) -> None:
    if asked_by_service == KERNEL_LISTENER and not attempt.is_native:
        tcp.join_by_pair(attempt, deliver, note)
    elif unix.fits(attempt, asked_by_service):
        unix.join(attempt, deliver, note, queued=queued)
    else:
        tcp.join(attempt, deliver, note)


def _by_carrier(carrier: _socket.socket, end: int, note: Note) -> None:
    """Deliver through the place in the listener's queue that a carrier has taken."""
    try:
        handoff.send(carrier, end, note)
    except OSError:
        pass  # closed in this very moment: the caller sees a connection that ends at once


def _ask_switch(attempt: Attempt, destination: bytes, port: int) -> None:
    """A DNS query over TCP, whatever the address: the relay answers it."""
    identity = attempt.program.identity
    source = destination if is_loopback(destination) else identity.source_for(destination)
    note = Note(UNIX, *attempt.source_name(source), destination, port)
    with dns_delivery(attempt.program, destination) as deliver:
        _join(attempt, options.AUTO, deliver, note)


@contextmanager
def dns_delivery(program: TrappedProgram, destination: bytes) -> Iterator[unix.Deliver]:
    """What brings the server's end of such a connection to the relay. Raises Failure."""
    text = json.dumps({"program": program.number, "server": unpack(destination)}).encode()

    def deliver(end: int, _: Note) -> None:
        relay.sendmsg([text], [(SOL_SOCKET, socket.SCM_RIGHTS, end.to_bytes(4, "little"))])

    with closing(_socket.socket(AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)) as relay:
        try:
            relay.connect("dns.sock")
        except OSError:
            raise Failure(errno.ECONNREFUSED) from None
        yield deliver
