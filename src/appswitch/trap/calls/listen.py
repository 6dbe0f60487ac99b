"""listen(2): the program's socket is replaced by a Unix listener that only the switch connects to.

The kernel then supplies readiness, backlog, refusal after close and wake-up, and no stranger can wake the program.
The native socket stays bound and listening in the worker's hands, so that the program's namespace refuses the same
port as natively. The row is in the table before listen() returns: a connect() that starts afterwards finds it.
"""

from __future__ import annotations

import _socket
import errno
import fcntl
import os
import socket
import struct
import time
from socket import AF_INET, AF_INET6, SO_DOMAIN, SO_TYPE, SOCK_STREAM, SOL_SOCKET

from appswitch.linux import credentials, pidfd, sockaddr
from appswitch.linux.seccomp import Call
from appswitch.linux.sockopt import SO_PRIORITY
from appswitch.linux.view import release, view
from appswitch.model.address import pack
from appswitch.model.service import Service
from appswitch.peer import handoff
from appswitch.peer.tcp import RESET_AT_CLOSE
from appswitch.trap import listener_options, receive_windows, sigpipe
from appswitch.trap import options as options_of
from appswitch.trap.calls.bind import bind_ephemeral
from appswitch.trap.namespaces import is_of_host
from appswitch.trap.program import Borrowed, Failure, TrappedProgram, as_int, cookie_of
from appswitch.trap.sockets import SUPPORTED_BY_UNIX, Listener
from appswitch.trap.worker import Worker

_IPV6_V6ONLY = 26

#: What accepted sockets have from this listener, their close() as a reset: only TCP can do that.
_RESETS = (SOL_SOCKET, socket.SO_LINGER, RESET_AT_CLOSE)
#: A negative backlog, which the kernel takes for as much as net.core.somaxconn allows.
_UNLIMITED = 0x7FFFFFFF


def _shortest() -> bytes:
    with socket.socket(socket.AF_UNIX) as sock:
        sock.setsockopt(SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("qq", 0, 1))
        return sock.getsockopt(SOL_SOCKET, socket.SO_RCVTIMEO, 16)


#: SO_RCVTIMEO of one tick, on every listener that has none of its program's: should somebody else empty its queue
#: between the worker's poll() and accept(), the worker waits no longer than that.
SHORTEST = _shortest()


def listen(worker: Worker, program: TrappedProgram, call: Call) -> None:
    backlog = backlog_of(call)
    sock = program.borrow(call, call.a0)
    try:
        cookie = cookie_of(sock)
        family = sock.getsockopt(SOL_SOCKET, SO_DOMAIN)
        replacing = worker.listeners.replacement_for(cookie)
        if replacing is None and (
            family not in (AF_INET, AF_INET6) or sock.getsockopt(SOL_SOCKET, SO_TYPE) != SOCK_STREAM
        ):
            known = worker.listeners.get(cookie)
            if known is not None and known.native >= 0 and handoff.poll_now(sock.fileno()) & handoff.SHUT:
                _begin_again(worker, program, call, sock, known, backlog)
                return
            # done here, never continued: the descriptor could be exchanged for a host's socket meanwhile
            if family == socket.AF_UNIX and known is None and os.geteuid() == 0:
                _listen_as_caller(program, call, sock, backlog)
            else:
                listen_natively(sock, backlog)
            program.reply(call)
        elif replacing is not None:
            try:
                stand_in = adopt(program, call, sock, replacing)
            except Failure:
                if family not in (AF_INET, AF_INET6):
                    raise
                worker.listeners.drop(replacing)
                _begin(worker, program, call, sock, sock, family, backlog)
                return
            stand_in.listen(backlog)
            release(stand_in)
            program.reply(call)
        elif is_of_host(sock):
            raise Failure(errno.EINVAL)  # never: it would open a port of the host
        elif worker.ends.get(cookie) is not None:
            listen_natively(sock, backlog)  # connected: the kernel's own EINVAL
            program.reply(call)
        else:
            _begin(worker, program, call, sock, sock, family, backlog)
    finally:
        release(sock)


def backlog_of(call: Call) -> int:
    backlog = as_int(call.a1)
    return _UNLIMITED if backlog < 0 else backlog


def _begin_again(
    worker: Worker, program: TrappedProgram, call: Call, held: Borrowed, known: Listener, backlog: int
) -> None:
    """A TCP listener that was shut down can listen again; a Unix one cannot: it gets a successor."""
    native = view(os.dup(known.native))
    try:
        options, inherited = known.options, known.inherited
        worker.listeners.drop(known)
        _begin(worker, program, call, native, held, known.family, backlog)
        successor = worker.listeners.replacement_for(cookie_of(native))
        if successor is not None:
            worker.listeners.mark_replacement(successor, known.cookie)
            successor.options, successor.inherited = options, inherited
            receive_windows.publish(successor.cookie, options)
    finally:
        release(native)


def _begin(
    worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed, held: Borrowed, family: int, backlog: int
) -> None:
    """Begin to listen on the native socket `sock`, in whose place the program has `held`: the same as a rule."""
    worker.listeners.check_limit(program)
    number = as_int(call.a0)
    address, port = name_of(sock)
    if port == 0:
        bind_ephemeral(worker, program, sock, sockaddr.encode(family, address, 0))
        address, port = name_of(sock)
    try:
        listen_natively(sock, 1)  # natively first: EADDRINUSE and EINVAL are the kernel's to find
    except Failure as failure:
        if failure.errno != errno.EADDRINUSE or not worker.listeners.drop_closed(program, port):
            raise
        worker.listeners.reserved_ports.when_free(program, port, call, lambda: worker.handle(listen, program, call))
        return
    flags = program.status_flags(call, number)
    instance = worker.listeners.new_instance(program)
    stand_in = _socket.socket(socket.AF_UNIX, SOCK_STREAM | socket.SOCK_CLOEXEC, 0)
    native = -1
    try:
        stand_in.bind(_path(instance))
        stand_in.listen(backlog)
        if flags & os.O_NONBLOCK:
            fcntl.fcntl(stand_in.fileno(), fcntl.F_SETFL, os.O_NONBLOCK)
        options = program.touched_options(cookie_of(sock), sock)
        inherited = listener_options.inherited(sock) + [
            (*key, options.pop(key)) for key in SUPPORTED_BY_UNIX.intersection(options)
        ]
        inherited = [item for item in inherited if _takes(stand_in, *item) and item[1] != SO_PRIORITY]
        timeout: bytes = sock.getsockopt(SOL_SOCKET, socket.SO_RCVTIMEO, 16)
        stand_in.setsockopt(SOL_SOCKET, socket.SO_RCVTIMEO, timeout if any(timeout) else SHORTEST)
        transport = options_of.TCP if _RESETS in inherited else sigpipe.at_listen(call, program.options.transport)
        row = new_row(program, instance, sock, stand_in, transport)
        native = os.dup(sock.fileno())
        listener = Listener(
            cookie=row.cookie,
            native_cookie=cookie_of(sock),
            program=program.number,
            family=family,
            name=(address, port),
            row=row,
            native=native,
            real=-1,
            holder=(program.group(call.tid), number),
            options=options,
            inherited=inherited,
        )
        try:
            publish(worker, program, listener)
            program.exchange(call, number, held.fileno(), stand_in.fileno())
            worker.listeners.changed(listener.row)
        except BaseException:
            worker.listeners.drop(listener)
            raise
    finally:
        stand_in.close()
    worker.compiled_maps.reply_when_current(program, call)


def _path(instance: int) -> str:
    return f"l/{instance:x}"


def new_row(
    program: TrappedProgram, instance: int, native: Borrowed, stand_in: _socket.socket, transport: str
) -> Service:
    """For the listener `native` in the program's namespace."""
    who, (address, port) = program.identity, name_of(native)
    is_v6 = native.getsockopt(SOL_SOCKET, SO_DOMAIN) == AF_INET6
    return Service(
        vip=who.vip,
        port=port,
        instance=instance,
        program=program.number,
        name=who.name,
        tags=who.tags,
        bound=address,
        dual=is_v6 and not native.getsockopt(socket.IPPROTO_IPV6, _IPV6_V6ONLY),
        listener=_path(instance),
        real=("", 0),
        balance=program.options.balance,
        transport=transport,
        since=time.time(),
        uid=who.uid,
        cookie=cookie_of(stand_in),
        weight=program.options.weight,
        alone=not who.named,
    )


def publish(worker: Worker, program: TrappedProgram, listener: Listener) -> None:
    """Put a new listener into the table. After an error the caller must drop it."""
    worker.listeners.add(listener)
    worker.listeners.check_balance(listener.row)
    worker.listeners.reserved_ports.store(program, listener)
    worker.table.put_service(listener.row)


def listen_natively(sock: Borrowed, backlog: int) -> None:
    """Natively; its error is the program's."""
    try:
        sock.listen(backlog)
    except OSError as error:
        raise Failure(error.errno or errno.EINVAL) from None


def _listen_as_caller(program: TrappedProgram, call: Call, sock: Borrowed, backlog: int) -> None:
    """Clients of a Unix socket see the credentials of whoever called listen() (SO_PEERCRED): not root's, therefore."""
    caller = credentials.of_thread(call.tid)
    if not program.generator.valid(call):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))
    try:
        credentials.call_as(caller, lambda: sock.listen(backlog))
    except OSError as error:
        raise Failure(error.errno or errno.EINVAL) from None


def _takes(sock: _socket.socket, level: int, name: int, value: bytes) -> bool:
    """Set an option; False when this process may not."""
    try:
        sock.setsockopt(level, name, value)
    except OSError:
        return False
    return True


def adopt(program: TrappedProgram, call: Call, native: Borrowed, listener: Listener) -> Borrowed:
    """A descriptor of a socket that another process's listen() replaced: replace this one too.

    Returns a copy of the Unix listener; Failure EBADF when its first holder has it no more.
    """
    tid, number = listener.holder
    try:
        handle = pidfd.open_thread(tid)
        try:
            sock = view(pidfd.copy_descriptor(handle, number))
        finally:
            os.close(handle)
        if cookie_of(sock) != listener.cookie:
            release(sock)
            raise ProcessLookupError
    except OSError:
        raise Failure(errno.EBADF) from None
    ours = as_int(call.a0)
    program.exchange(call, ours, native.fileno(), sock.fileno())
    listener.holder = program.group(call.tid), ours
    return sock


def name_of(sock: Borrowed) -> tuple[bytes, int]:
    """Our own getsockname(), which is native: this process is not trapped."""
    host, port = sock.getsockname()[:2]
    return pack(host.split("%")[0]), port
