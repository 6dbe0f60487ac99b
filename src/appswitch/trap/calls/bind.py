"""bind(2): native, in the program's own namespace, whose `lo` carries the virtual IP.

Of TCP only port 0 is answered here: the ephemeral port must be one that no other program of the same virtual IP serves,
or the two would be taken for instances of one service. UDP has no listen(): its bind() is when a service begins.
"""

from __future__ import annotations

import errno
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from socket import AF_INET, AF_INET6, AF_UNIX, IPPROTO_UDP, SO_DOMAIN, SO_REUSEADDR, SO_TYPE, SOCK_STREAM, SOL_SOCKET

from appswitch.linux import capabilities, libc, sockaddr
from appswitch.linux.seccomp import Call
from appswitch.linux.sockopt import SO_PROTOCOL
from appswitch.linux.view import release
from appswitch.trap import port_range
from appswitch.trap.namespaces import is_nested, is_of_host
from appswitch.trap.program import Borrowed, Failure, TrappedProgram, as_int, cookie_of
from appswitch.trap.worker import Worker

#: relay.loopback's directory, below the current one.
_SHARED = "shared"
#: Seconds that the relay has to prepare a bind(2): it may have died. A busy machine keeps it waiting, too.
_PATIENCE = 2.0
#: Interrupted or unfinished calls of a program that are remembered.
_KEPT = 4096
#: Ports that are not given again until so many others were: a peer on another host might still know the one before.
_LATELY = 1024
_DNS_PORT = 53


def bind(worker: Worker, program: TrappedProgram, call: Call) -> None:
    length = as_int(call.a2)
    sock = program.borrow(call, call.a0)
    try:
        family = sock.getsockopt(SOL_SOCKET, SO_DOMAIN)
        if family not in (AF_INET, AF_INET6) or sock.getsockopt(SOL_SOCKET, SO_TYPE) != SOCK_STREAM:
            if family in (AF_INET, AF_INET6) and sock.getsockopt(SOL_SOCKET, SO_PROTOCOL) == IPPROTO_UDP:
                _bind_udp(worker, program, call, sock)
            elif family == AF_UNIX and (known := _family_of(worker, program, sock)):
                _refuse(program, call, known)
            else:
                program.proceed(call)
            return
        if is_of_host(sock):
            raise Failure(errno.EINVAL)  # never: it would take a port of the host
        minimum = sockaddr.IN_SIZE if family == AF_INET else sockaddr.IN6_MINIMUM
        if not minimum <= length <= sockaddr.LARGEST:
            program.proceed(call)
            return
        raw = program.read(call, call.a1, length)
        port = int.from_bytes(raw[2:4], "big")
        if port:
            worker.listeners.drop_closed(program, port)
            worker.listeners.reserved_ports.when_free(program, port, call, lambda: program.proceed(call))
            return
        cookie = cookie_of(sock)
        if not _is_done(worker, program, sock, cookie):
            with _noted(worker, sock, cookie):
                bind_ephemeral(worker, program, sock, raw)
        _reply(worker, program, call, cookie)
    finally:
        release(sock)


def _family_of(worker: Worker, program: TrappedProgram, sock: Borrowed) -> int:
    """What the program takes a Unix socket of the switch's for; 0 when it is none."""
    if program.owns(sock) or is_nested(sock):
        return 0
    cookie = cookie_of(sock)
    known = worker.listeners.of(cookie, sock) or worker.end_of(cookie, sock)
    return known.family if known is not None else 0


def _refuse(program: TrappedProgram, call: Call, family: int) -> None:
    """It is bound already: EINVAL, unless there is more wrong with the call, which the kernel tells first."""
    length = as_int(call.a2)
    minimum = sockaddr.IN_SIZE if family == AF_INET else sockaddr.IN6_MINIMUM
    if 0 < length <= sockaddr.LARGEST:
        raw = program.read(call, call.a1, length)
        # No family and no address is IPv4's 0.0.0.0 (af_inet.c).
        unspecified = family == AF_INET and raw[:2] + raw[4:8] == bytes(6)
        if length >= minimum and int.from_bytes(raw[:2], "little") != family and not unspecified:
            raise Failure(errno.EAFNOSUPPORT)
    raise Failure(errno.EINVAL)


def _bind_udp(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed) -> None:
    """As the kernel would, and the relay hears of it before the program does: other hosts are to know, too."""
    length = as_int(call.a2)
    if is_of_host(sock):
        raise Failure(errno.EINVAL)  # never: it would take a port of the host
    if not 2 <= length <= sockaddr.LARGEST:
        program.proceed(call)
        return
    raw = program.read(call, call.a1, length)
    cookie = cookie_of(sock)
    port = int.from_bytes(raw[2:4], "big")
    privileged = program.engine is not None and 0 < port < program.engine.first_unprivileged_port
    if privileged and not capabilities.has(call.tid, capabilities.NET_BIND_SERVICE, sock.fileno()):
        raise Failure(errno.EACCES)  # the kernel would ask for the worker's capability
    if _is_done(worker, program, sock, cookie):
        if port:
            worker.relay.udp_bound(program.number, cookie, port)  # a worker that died may not have told
    else:
        announced = cookie in program.announced
        if port and not announced and _is_shared(program.identity.vip):
            _announce(worker, program, call, cookie, port)
            return
        program.announced.discard(cookie)
        program.announcing.pop(cookie, None)
        with _noted(worker, sock, cookie):
            code = raw_bind(sock.fileno(), raw)
            if code == errno.EADDRINUSE and port == _DNS_PORT:
                code = _bind_beside_resolver(sock, raw)
            if port and (announced or not code):
                worker.relay.udp_bound(program.number, cookie, port if announced else 0)
            if code:
                raise Failure(code)
    _reply(worker, program, call, cookie)


def _bind_beside_resolver(sock: Borrowed, raw: bytes) -> int:
    """Bind port 53 of all addresses, although the switch's resolver has it on loopback. Returns the errno or 0.

    The resolver's sockets have SO_REUSEADDR. This one has it only for the call, so it still excludes a second server.
    """
    address = raw[4:8] if sock.getsockopt(SOL_SOCKET, SO_DOMAIN) == AF_INET else raw[8:24]
    if any(address) or sock.getsockopt(SOL_SOCKET, SO_REUSEADDR):
        return errno.EADDRINUSE
    sock.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1)
    code = raw_bind(sock.fileno(), raw)
    sock.setsockopt(SOL_SOCKET, SO_REUSEADDR, 0)
    return code


def _is_shared(vip: bytes) -> bool:
    """Have several programs of this host the virtual IP, which are to reach each other by UDP (relay.loopback)?"""
    return os.path.exists(f"{_SHARED}/{vip.hex()}")


def _announce(worker: Worker, program: TrappedProgram, call: Call, cookie: int, port: int) -> None:
    """Hold the call until the relay has led the others' datagrams to this port."""
    waiting = worker.pending.park(program, call)

    def go_on() -> None:
        if len(program.announced) >= _KEPT:  # of sockets that were replaced meanwhile
            program.announced.clear()
        program.announced.add(cookie)
        worker.handle(bind, program, call)

    def take_back() -> None:
        if waiting.cancelled:
            worker.relay.udp_bound(program.number, cookie, port)

    if len(program.announcing) >= _KEPT:
        program.announcing.clear()
    # A call that signals interrupt again and again waits no longer than any other.
    waiting.until(program.announcing.setdefault(cookie, time.monotonic() + _PATIENCE), go_on)
    waiting.at_end(take_back)
    worker.relay.announce(program.number, port, lambda _: waiting.resume(go_on))


def _is_done(worker: Worker, program: TrappedProgram, sock: Borrowed, cookie: int) -> bool:
    """Was the socket bound when this very call was made before, and nobody lived to answer it, or to hear of it?"""
    return cookie in program.bound_unanswered or (worker.pending_binds.is_started(cookie) and _is_bound(sock))


def _is_bound(sock: Borrowed) -> bool:
    return bool(sock.getsockname()[1])


@contextmanager
def _noted(worker: Worker, sock: Borrowed, cookie: int) -> Iterator[None]:
    """For a worker after this one; but what is bound before its call is refused, as ever."""
    if not _is_bound(sock):
        worker.pending_binds.begin(cookie)
    try:
        yield
    except Failure:
        worker.pending_binds.end(cookie)
        raise


def _reply(worker: Worker, program: TrappedProgram, call: Call, cookie: int) -> None:
    program.bound_unanswered.discard(cookie)
    if program.reply(call):
        worker.pending_binds.end(cookie)
    else:
        if len(program.bound_unanswered) >= _KEPT:
            program.bound_unanswered.clear()
        program.bound_unanswered.add(cookie)  # interrupted: the call comes again


def bind_ephemeral(worker: Worker, program: TrappedProgram, sock: Borrowed, raw: bytes) -> None:
    """Bind to a port of the program's range that nobody known serves under its virtual IP.

    Not to the kernel's choice: a socket cannot give that back.
    """
    fd = sock.fileno()
    vip, recent = program.identity.vip, worker.pending_binds.recent_ports
    asked = bool(program.touched) and port_range.LOCAL_PORT_RANGE in program.touched.get(cookie_of(sock), ())
    first, last = port_range.bounds(program.port_range(), sock, asked)
    many = last - first >= port_range.MAX_TRIES
    code = errno.EADDRINUSE
    for port in port_range.candidates(first, last):
        if (many and (vip, port) in recent) or worker.table.lookup(vip, port)[0]:
            continue
        code = raw_bind(fd, raw[:2] + port.to_bytes(2, "big") + raw[4:])
        if code != errno.EADDRINUSE:
            break
    if code:
        raise Failure(code)
    if len(recent) >= _LATELY:
        del recent[next(iter(recent))]
    recent[vip, port] = None


def raw_bind(fd: int, address: bytes) -> int:
    """bind() with the bytes as they are; returns the errno, 0 when done."""
    try:
        libc.call("bind", fd, address, len(address))
    except OSError as error:
        return error.errno or errno.EINVAL
    return 0
