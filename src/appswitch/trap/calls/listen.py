"""Handles a program's trapped listen(2) by replacing its socket with a Unix listener, to which only we connect.

The kernel then provides readiness, the backlog, refusal after close and wake-ups, and no outsider can wake the program.
The worker keeps the original (*native*) socket listening, so that the port stays taken in the program's namespace. The
listener's row is in the service table before listen() returns, so any later connect() finds it.
"""

import _socket
import errno
import fcntl
import os
import socket
import time
from contextlib import closing
from functools import partial
from socket import AF_INET, AF_INET6, SO_DOMAIN, SO_TYPE, SOCK_STREAM, SOL_SOCKET

from appswitch.linux.process import credentials, pidfd
from appswitch.linux.sockets import sockaddr
from appswitch.linux.sockets.tcp import RESET_AT_CLOSE
from appswitch.linux.sockets.view import release, view
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.cluster.refusal_lease import ServicePort
from appswitch.model.service import Service, listener_path
from appswitch.trap.addresses.port_claims import binding_for
from appswitch.trap.calls import restricting_options, stopped_listeners
from appswitch.trap.calls.bind import bind_ephemeral, reusing_address
from appswitch.trap.inspection import socket_descriptors
from appswitch.trap.inspection.namespaces import is_of_host
from appswitch.trap.inspection.socket_descriptors import Descriptor
from appswitch.trap.listeners import (
    device_binding,
    listen_barrier,
    listener_options,
    shared_listeners,
    visible_listeners,
)
from appswitch.trap.listeners.listener_options import MIN_TIMEOUT, NOT_PASSED
from appswitch.trap.options import TCP
from appswitch.trap.other_hosts import lease_barrier
from appswitch.trap.program import Borrowed, Failure, TrappedProgram, as_int, cookie_of
from appswitch.trap.sockets import Listener, name_of
from appswitch.trap.worker import Worker

#: With this inherited option, close() resets accepted connections. Only TCP can do that.
_RESET_ON_CLOSE = (SOL_SOCKET, socket.SO_LINGER, RESET_AT_CLOSE)
#: The value for a negative backlog, which the kernel limits to net.core.somaxconn.
_UNLIMITED = 0x7FFFFFFF


def listen(worker: Worker, program: TrappedProgram, call: Call) -> None:
    backlog = backlog_of(call)
    with program.socket_of(call) as sock:
        cookie = cookie_of(sock)
        family = sock.getsockopt(SOL_SOCKET, SO_DOMAIN)
        is_inet = family in (AF_INET, AF_INET6)
        if (replacement := worker.listeners.replacement_for(cookie)) is not None:  # a duplicate of a replaced socket
            try:
                unix_listener = adopt(worker, program, call, sock, replacement)
            except Failure:
                if not is_inet:
                    raise
                worker.listeners.drop(replacement)
                _create_listener(worker, program, call, sock, sock, family, backlog)
                return
            try:
                if (stopped := stopped_listeners.own_stopped(worker, unix_listener)) is not None:
                    _listen_again(worker, program, call, unix_listener, stopped, backlog)
                    return
                unix_listener.listen(backlog)
            finally:
                release(unix_listener)
            _reply_when_listening(worker, program, call, replacement)
            return
        elif not is_inet or sock.getsockopt(SOL_SOCKET, SO_TYPE) != SOCK_STREAM:
            if (stopped := stopped_listeners.own_stopped(worker, sock)) is not None:
                _listen_again(worker, program, call, sock, stopped, backlog)
                return
            existing = worker.listeners.get(cookie)
            # The kernel must not continue the call, because the descriptor could be swapped for a host's socket.
            if family == socket.AF_UNIX and existing is None and os.geteuid() == 0:
                _listen_as_caller(program, call, sock, backlog)
            else:
                listen_natively(sock, backlog)
            if existing is not None and _waits_for_leases(worker, program, call, existing.row):
                return
        elif is_of_host(sock):
            raise Failure(errno.EINVAL)  # it would open a port of the host
        elif worker.ends.get(cookie) is not None:
            listen_natively(sock, backlog)  # the socket is connected, so the kernel returns EINVAL
        else:
            _create_listener(worker, program, call, sock, sock, family, backlog)
            return
        program.reply(call)


def _waits_for_leases(worker: Worker, program: TrappedProgram, call: Call, row: Service) -> bool:
    """Park a repeated listen() if necessary, because a signal or a crash may have ended the first one's wait."""
    port = ServicePort(row.vip, row.port, row.proto)
    return lease_barrier.delay(worker, program, call, port, partial(program.reply, call))


def backlog_of(call: Call) -> int:
    backlog = as_int(call.a1)
    return _UNLIMITED if backlog < 0 else backlog


def _listen_again(
    worker: Worker, program: TrappedProgram, call: Call, installed: Borrowed, existing: Listener, backlog: int
) -> None:
    """Replace a shut-down listener with a new one. TCP can listen again after shutdown(), but a Unix socket cannot."""
    stopped_listeners.stop(worker, existing, installed)
    native = stopped_listeners.next_socket(worker, program, existing)
    try:
        worker.listeners.drop(existing)
        stopped_listeners.pass_options(program, existing, native)
        _create_listener(worker, program, call, native, installed, existing.family, backlog)
        if (successor := worker.listeners.replacement_for(cookie_of(native))) is not None:
            worker.listeners.mark_replacement(successor, existing.cookie)
            listener_options.persist(successor)
    finally:
        release(native)


def _create_listener(
    worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed, installed: Borrowed, family: int, backlog: int
) -> None:
    """Create the listener for the native socket `sock`. `installed` is the program's socket, usually the same."""
    restricting_options.check_listen(worker, program, sock)
    device_binding.check(worker, program, sock)
    with worker.listeners.within_limit(program):
        _replace_by_listener(worker, program, call, sock, installed, family, backlog)


def _replace_by_listener(
    worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed, installed: Borrowed, family: int, backlog: int
) -> None:
    number = as_int(call.a0)
    is_single = program.has_no_duplicates(installed.fileno())
    address, port = name_of(sock)
    if port == 0:
        bind_ephemeral(worker, program, sock, sockaddr.encode(family, address, 0))
        address, port = name_of(sock)
    flags = program.status_flags(call, number)
    binding = binding_for(sock, (address, port), is_listening=True)
    with closing(_socket.socket(socket.AF_UNIX, SOCK_STREAM | socket.SOCK_CLOEXEC, 0)) as unix_listener:
        try:
            # Listen natively first, so that the kernel detects EADDRINUSE and EINVAL. Old connections do not count.
            with worker.port_claims.claiming(program, call, installed, binding, unix_listener), reusing_address(sock):
                listen_natively(sock, 1)
        except Failure as failure:
            if failure.errno != errno.EADDRINUSE or not worker.listeners.drop_closed(program, port):
                raise
            worker.listeners.reserved_ports.when_free(program, port, call, lambda: worker.handle(listen, program, call))
            return
        instance = worker.listeners.new_instance(program)
        unix_listener.bind(listener_path(instance))
        unix_listener.listen(backlog)
        if flags & os.O_NONBLOCK:
            fcntl.fcntl(unix_listener.fileno(), fcntl.F_SETFL, os.O_NONBLOCK)
        options = program.touched_options(cookie_of(sock), sock)
        inherited = listener_options.take_inherited(sock, options)
        inherited = [
            (level, name, value)
            for level, name, value in inherited
            if _try_set(unix_listener, level, name, value) and (level, name) not in NOT_PASSED
        ]
        timeout: bytes = sock.getsockopt(SOL_SOCKET, socket.SO_RCVTIMEO, 16)
        unix_listener.setsockopt(SOL_SOCKET, socket.SO_RCVTIMEO, timeout if any(timeout) else MIN_TIMEOUT)
        needs_tcp = _RESET_ON_CLOSE in inherited or listener_options.defer_seconds(options)
        transport = TCP if needs_tcp else program.options.listener_transport
        row = new_row(program, instance, sock, unix_listener, transport)
        listener = new_listener(row, sock, family)
        listener.holder = program.group(call.tid), number
        listener.options, listener.inherited = options, inherited
        listener.has_chosen_port = worker.pending_binds.recent_ports.get((row.vip, port)) == listener.native_cookie
        try:
            listener.untrapped = listener_options.read_untrapped(unix_listener)
            device_binding.show_device(listener, unix_listener, sock.getsockopt(*device_binding.DEVICE_INDEX))
            inode = os.fstat(installed.fileno()).st_ino
            other_holder = None if is_single else _other_holder(program, call, installed, inode)
            if other_holder is not None and installed is sock:
                shared_listeners.detach_original(listener)
            publish(worker, listener)
            is_urgent = program.options.forward or _is_visible(worker, listener)
            worker.listeners.watch_for_close(listener, unix_listener.fileno(), is_urgent=is_urgent)
            worker.listeners.shutdowns.add(program, listener, unix_listener.fileno())
            try:
                program.exchange(call, number, installed.fileno(), unix_listener.fileno(), is_single=is_single)
            except FileNotFoundError, ProcessLookupError:  # after a signal, the restarted call adopts the listener
                other_holder = other_holder or Descriptor(*listener.holder)
            if other_holder is not None:
                worker.listeners.shared.add(program, listener, unix_listener.fileno(), inode, other_holder)
            worker.listeners.changed(listener.row)
        except BaseException:
            worker.listeners.drop(listener)
            raise
    _reply_when_listening(worker, program, call, listener)


def _is_visible(worker: Worker, listener: Listener) -> bool:
    """Return whether tools such as `lsof` are to find a listener's process, which costs that process a descriptor.

    They are not if the program has asked for any free port, because test suites do that and count their descriptors.
    """
    return worker.pending_binds.recent_ports.get((listener.row.vip, listener.row.port)) != listener.native_cookie


def _reply_when_listening(worker: Worker, program: TrappedProgram, call: Call, listener: Listener) -> None:
    if _is_visible(worker, listener):
        visible_listeners.show(program, call, listener.native, listener.row.port)
    listen_barrier.reply_when_reachable(worker, program, call, listener.row)


def _other_holder(program: TrappedProgram, call: Call, installed: Borrowed, inode: int) -> Descriptor | None:
    """Return a descriptor of the call's socket in another process, or None."""
    # A search of all processes is slow, and most servers listen right after their own bind().
    if program.last_bound.get(call.tid) == cookie_of(installed):
        return socket_descriptors.find_in_family(call.tid, as_int(call.a0), inode)
    return shared_listeners.find_holder(program, inode, except_pid=program.group(call.tid))


def new_row(
    program: TrappedProgram, instance: int, native: Borrowed, unix_listener: _socket.socket, transport: str
) -> Service:
    """Return the service table's row for the listener `native` of the program's namespace."""
    identity, (address, port) = program.identity, name_of(native)
    is_v6 = native.getsockopt(SOL_SOCKET, SO_DOMAIN) == AF_INET6
    return Service(
        vip=identity.vip,
        port=port,
        instance=instance,
        program=program.number,
        name=identity.name,
        tags=identity.tags,
        bound=device_binding.reachable_address(native, address),
        dual=is_v6 and not native.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY),
        listener=listener_path(instance),
        real=("", 0),  # the host's address and port for other hosts, once that port is open
        balance=program.options.balance,
        transport=transport,
        since=time.time(),
        uid=identity.uid,
        cookie=cookie_of(unix_listener),
        weight=program.options.weight,
        alone=not identity.named,
    )


def new_listener(row: Service, native: Borrowed, family: int) -> Listener:
    """Return the record of a new listener. It has its own copy of `native`."""
    name = name_of(native)
    return Listener(row.cookie, cookie_of(native), row.program, family, name, row, os.dup(native.fileno()))


def publish(worker: Worker, listener: Listener) -> None:
    """Put a new listener into the table. After an error the caller must drop it."""
    listener.host_ports = worker.programs[listener.program].options.host_ports(listener.row.port)
    listener.is_stored_wrapped = visible_listeners.can_inspect_switch(worker.programs[listener.program])
    worker.listeners.add(listener)
    worker.listeners.check_balance(listener.row)
    worker.listeners.reserved_ports.store(listener)
    worker.table.put_service(listener.row)


def listen_natively(sock: Borrowed, backlog: int) -> None:
    try:
        sock.listen(backlog)
    except OSError as error:
        raise Failure(error.errno or errno.EINVAL) from None


def _listen_as_caller(program: TrappedProgram, call: Call, sock: Borrowed, backlog: int) -> None:
    """Listen with the caller's credentials, because clients of a Unix socket see them in SO_PEERCRED."""
    caller = credentials.of_thread(call.tid)
    if not program.generator.valid(call):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))
    try:
        credentials.call_as(caller, lambda: sock.listen(backlog))
    except OSError as error:
        raise Failure(error.errno or errno.EINVAL) from None


def _try_set(sock: _socket.socket, level: int, name: int, value: bytes) -> bool:
    """Set an option, and return whether this process was allowed to."""
    try:
        sock.setsockopt(level, name, value)
    except OSError:
        return False
    return True


def adopt(worker: Worker, program: TrappedProgram, call: Call, native: Borrowed, listener: Listener) -> Borrowed:
    """Install the Unix listener in a process that still has `native`, and return a copy. EBADF if it is closed."""
    if (copy := worker.listeners.shared.copy(listener)) < 0 and (copy := pidfd.copy_of(*listener.holder)) < 0:
        raise Failure(errno.EBADF)
    try:
        sock = view(copy)
        if cookie_of(sock) != listener.cookie:
            raise ProcessLookupError
    except OSError:  # the holder's descriptor number now names another socket, or no socket
        os.close(copy)
        raise Failure(errno.EBADF) from None
    caller_fd = as_int(call.a0)
    try:
        if not os.get_blocking(native.fileno()):
            os.set_blocking(copy, False)
        program.exchange(call, caller_fd, native.fileno(), copy)
    except BaseException:
        os.close(copy)
        raise
    worker.listeners.shared.check_after_call(listener.cookie)
    listener.holder = program.group(call.tid), caller_fd
    listener_options.persist(listener)
    return sock
