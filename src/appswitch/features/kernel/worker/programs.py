"""Handles socket(), bind() and listen() for programs whose other calls are handled by BPF programs (*hooks*).

Their TCP sockets belong to the host's namespace, and bind() only assigns a virtual address. A *twin* of the socket in
the program's private namespace produces the kernel's errors, and a listener's twin reserves its port there. A listener
really listens at a *real port* of the host, behind a *gate*: a BPF filter that admits only known clients.
"""

import _socket
import errno
import os
import socket
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing
from functools import partial
from socket import AF_INET, AF_INET6, IPPROTO_TCP, SO_DOMAIN, SOL_SOCKET
from typing import Any

from appswitch.control.channel.messages import AttachProgram
from appswitch.features.kernel import layout, sockets
from appswitch.features.kernel.hooks import Hooks, new_id
from appswitch.features.kernel.layout import Gate
from appswitch.features.kernel.worker import gate_links, inbound
from appswitch.features.kernel.worker.bound_sockets import BoundSockets, new_twin, requested_address, twin_address
from appswitch.features.kernel.worker.bound_sockets import key_of as bound_sockets_key
from appswitch.features.kernel.worker.compiled_maps import CompiledMaps
from appswitch.features.kernel.worker.direct import DirectConnects
from appswitch.features.kernel.worker.inbound import KernelListener
from appswitch.features.kernel.worker.outbound import FallbackPort
from appswitch.features.kernel.worker.tcp_tables import TcpTables
from appswitch.launch import io_uring_filter, landlock_filter
from appswitch.linux.arch import NUMBERS
from appswitch.linux.isolation import other_namespace
from appswitch.linux.process import procfs
from appswitch.linux.sockets import sockaddr, tcp
from appswitch.linux.sockets.sockopt import IP_BIND_ADDRESS_NO_PORT, SO_PROTOCOL
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.address import ANY, ANY4, is_any
from appswitch.model.service import KERNEL_LISTENER, TCP, Service
from appswitch.trap.addresses import own_addresses
from appswitch.trap.addresses.port_claims import binding_for
from appswitch.trap.answering import new_descriptors
from appswitch.trap.calls import HANDLERS, landlock, listen, restarts, restricting_options
from appswitch.trap.calls.bind import bind_ephemeral, claiming_port, note_address, raw_bind
from appswitch.trap.calls.nested import call_libc, read_address
from appswitch.trap.extension import ProgramFeature, WorkerExtension
from appswitch.trap.inspection.namespaces import is_in_switch_namespace
from appswitch.trap.listeners import listen_barrier
from appswitch.trap.options import KERNEL
from appswitch.trap.program import Borrowed, Failure, TrappedProgram, as_int, cookie_of
from appswitch.trap.sockets import name_of
from appswitch.trap.supervisor_link import SupervisorLink
from appswitch.trap.worker import Handler, Worker

#: Marks the sockets that this extension passes to the next worker.
_PENDING_CONNECT = "kernel-connect"
_OnHost = Callable[[TrappedProgram, Call, Borrowed, Hooks], None]


class KernelCalls(WorkerExtension):
    """A worker's programs that use the kernel generator."""

    provides = ProgramFeature.KERNEL_GENERATOR

    def __init__(self, worker: Worker, supervisor: SupervisorLink) -> None:
        self._worker = worker
        self._supervisor = supervisor
        self._host = procfs.network_namespace(os.getpid())
        self._hooks: dict[int, Hooks] = {}
        self._ports: dict[int, FallbackPort] = {}
        self._bound_sockets: dict[int, BoundSockets] = {}
        self._tcp_tables = TcpTables(worker)
        #: The listeners by real port.
        self._servers: dict[int, KernelListener] = {}
        #: The same by their listeners' cookies.
        self._server_of: dict[int, KernelListener] = {}
        self._handlers: dict[int, Handler] = {
            NUMBERS["socket"]: self._make_socket,
            NUMBERS["bind"]: partial(self._dispatch, self._bind, HANDLERS["bind"]),
            NUMBERS["listen"]: partial(self._dispatch, self._listen, HANDLERS["listen"]),
            NUMBERS["ioctl"]: HANDLERS["ioctl"],
            NUMBERS["ptrace"]: HANDLERS["ptrace"],
            **{NUMBERS[name]: HANDLERS[name] for name in (*landlock_filter.TRAPPED, *io_uring_filter.TRAPPED)},
        }
        self._compiled_maps = CompiledMaps(worker.table, worker.pending, self._sweep)
        #: The stored Unix listeners of the program that is being recovered, by cookie.
        self._unix_listeners: dict[int, list[int]] = {}
        worker.gate_dialer = DirectConnects(worker)

    def attach(self, program: TrappedProgram, message: AttachProgram) -> None:
        if message.fallback is None:
            return
        program.is_in_host_network = True
        hooks = self._hooks[program.number] = Hooks(message.hooks)
        self._ports[program.number] = FallbackPort(self._worker, program, hooks, message.fallback)
        self._bound_sockets[program.number] = BoundSockets(program, hooks, self._supervisor)
        self._tcp_tables.add(program.number, hooks, message.tcp_tables)
        self._compiled_maps.watch()

    def handlers(self, program: TrappedProgram) -> Mapping[int, Handler] | None:
        return self._handlers if program.options.generator == KERNEL else None

    def delay_listen(self, program: TrappedProgram, call: Call) -> bool:
        """Delay any program's listen() until the BPF maps have its listener."""
        return self._compiled_maps.delay_reply(program, call)

    def is_program_listener(self, inode: int) -> bool:
        return sockets.KernelSockets().is_listener(self._worker.table.directory, inode)

    def save(self) -> Iterator[tuple[int, int, list[Any]]]:
        for number, port in self._ports.items():
            for sock in port.pending:
                yield number, sock.fileno(), [_PENDING_CONNECT, number]

    def resume(self, fd: int, details: list[Any]) -> bool:
        if details[:1] != [_PENDING_CONNECT] or (port := self._ports.get(details[1])) is None:
            return False
        port.resume(fd)
        return True

    def recover(self, program: TrappedProgram, stored: dict[str, list[int]]) -> None:
        if fds := stored.pop(bound_sockets_key(program.number), None):
            self._bound_sockets[program.number].resume(*fds)
        self._unix_listeners = inbound.take_stored(stored)

    def listeners_recovered(self, program: TrappedProgram) -> None:
        """Serve the listeners of a previous worker or program."""
        if program.options.generator != KERNEL:
            return
        worker = self._worker
        hooks = self._hooks[program.number]
        unix_listeners = self._unix_listeners
        gates = {gate.instance: (port, gate.id) for port, gate in hooks.gates().items()}
        for row in worker.table.services(program.number, TCP):
            if (listener := worker.listeners.get(row.cookie)) is None or row.cookie in self._server_of:
                continue
            if row.instance in gates and row.cookie in unix_listeners:
                fd, *backstop = unix_listeners.pop(row.cookie)
                unix_listener = _socket.socket(fileno=fd)
                server = KernelListener(worker, hooks, listener, unix_listener, *gates[row.instance], self._sweep)
                self._serve(server)
                if backstop:
                    server.add_backstop(*backstop)
            else:
                worker.listeners.drop(listener)
        for cookie, fds in unix_listeners.items():
            for fd in fds:
                os.close(fd)
            if worker.listeners.row_of(cookie) is None:  # otherwise it has just passed to another program
                gate_links.withdraw(cookie)
                self._supervisor.forget(inbound.key_of(cookie))

    def detach(self, program: TrappedProgram) -> None:
        if (hooks := self._hooks.pop(program.number, None)) is not None:
            for server in list(self._servers.values()):
                if server.listener.program == program.number:
                    # The supervisor has closed its copies, unless it keeps the listener for a later program.
                    self._pop(server).close(shut_down=False)
            self._ports.pop(program.number).close()
            self._bound_sockets.pop(program.number).close()
            self._tcp_tables.remove(program.number)
            for fd in hooks.fds:
                os.close(fd)

    def release_listener(self, cookie: int) -> None:
        """Stop serving a listener, and leave its Unix listener open for a successor."""
        if (server := self._server_of.get(cookie)) is not None:
            self._pop(server).release()

    def _sweep(self) -> None:
        for server in [server for server in self._servers.values() if not server.is_open()]:
            self._remove(server)

    def _remove_if_closed(self, server: KernelListener | None) -> None:
        if server is not None and not server.is_open():
            self._remove(server)

    def _pop(self, server: KernelListener) -> KernelListener:
        gate_links.withdraw(server.listener.cookie)
        del self._server_of[server.listener.cookie]
        return self._servers.pop(server.port)

    def _serve(self, server: KernelListener) -> None:
        if (previous := self._servers.get(server.port)) is not None:
            self._remove(previous)
        self._servers[server.port] = self._server_of[server.listener.cookie] = server
        gate_links.publish(server.listener.cookie, server.link())

    def _remove(self, server: KernelListener) -> None:
        self._pop(server)
        server.close()
        self._worker.listeners.drop(server.listener)
        self._supervisor.forget(inbound.key_of(server.listener.cookie))

    def _make_socket(self, _: Worker, program: TrappedProgram, call: Call) -> None:
        """Create a socket other than TCP in the program's private namespace."""
        if procfs.network_namespace(call.tid) not in (0, self._host):
            program.proceed(call)  # the program has created this namespace, and cannot leave it
            return
        kind = as_int(call.a1)
        with other_namespace.of_socket(program.diag.fileno()):
            fd = call_libc("socket", as_int(call.a0), kind | socket.SOCK_CLOEXEC, as_int(call.a2))
        try:
            os.fchown(fd, program.identity.uid, -1)
            new_descriptors.hand_over(self._worker, program, call, fd, bool(kind & socket.SOCK_CLOEXEC), os.close)
        except OSError as error:
            raise Failure(errno.EMFILE) if error.errno == errno.EMFILE else error from None
        finally:
            os.close(fd)

    def _dispatch(
        self, on_host: _OnHost, otherwise: Handler, worker: Worker, program: TrappedProgram, call: Call
    ) -> None:
        """Run `on_host` for a TCP socket of the host's namespace, and `otherwise` for any other."""
        with program.socket_of(call) as sock:
            if _is_tcp(sock) and is_in_switch_namespace(sock):
                on_host(program, call, sock, self._hooks[program.number])
                return
        otherwise(worker, program, call)

    def _bind(self, program: TrappedProgram, call: Call, sock: Borrowed, hooks: Hooks) -> None:
        given = read_address(program, call)
        landlock.check_bind(program, call, sock, given)
        state = hooks.state(sock)
        raw = own_addresses.for_bind(self._worker.table, program.identity.vip, given)
        wanted_port = int.from_bytes(raw[2:4])
        bound_sockets = self._bound_sockets[program.number]
        if self._waits_for_port(program, call, wanted_port):
            return
        with closing(new_twin(program, sock, state)) as twin:
            raw = requested_address(program, twin, raw)
            bound_name = program.hostname_ports.real(state.local), state.local_port
            is_repeated = state.bound and restarts.repeats_bind(raw, twin.family, bound_name)
            if is_repeated or cookie_of(sock) in program.bound_unanswered:
                restarts.answer_repeated_bind(self._worker, program, call, cookie_of(sock))
                return
            if state.bound or not tcp.has_failed(sock):  # `has_failed` tests for TCP_CLOSE, the state of a new socket
                code = raw_bind(twin.fileno(), raw)  # the kernel checks the address first, and the port last
                raise Failure(errno.EINVAL if code in (0, errno.EADDRINUSE) else code)
            with bound_sockets.occupied(wanted_port), claiming_port(self._worker, program, call, sock, twin, raw):
                self._bind_twin(program, twin, raw)
            note_address(self._worker, program, TCP, given, twin)
            address, port = program.hostname_ports.shown(TCP, name_of(twin))
        bound = layout.BOUND_PORT if is_any(address) else layout.BOUND_ADDRESS
        new_state = state._replace(local=address, local_port=port, bound=bound)
        if wanted_port or not sock.getsockopt(socket.IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT):
            bound_sockets.add(call, sock, new_state)
        else:
            new_state = new_state._replace(local_port=0)
        hooks.set_state(sock, new_state)
        restarts.answer_bind(self._worker, program, call, cookie_of(sock))

    def _bind_twin(self, program: TrappedProgram, twin: _socket.socket, raw: bytes) -> None:
        if len(raw) >= sockaddr.IN_SIZE and not any(raw[2:4]):
            bind_ephemeral(self._worker, program, twin, raw, self._bound_sockets[program.number])
        else:
            call_libc("bind", twin.fileno(), raw, len(raw))

    def _waits_for_port(self, program: TrappedProgram, call: Call, port: int) -> bool:
        """Park the call, and return True, while the supervisor's copy of a closed listener's twin holds the port."""
        worker = self._worker
        for listener in worker.listeners.on_port(program, port):
            self._remove_if_closed(self._server_of.get(listener.cookie))
        if is_taken := worker.listeners.reserved_ports.is_reserved(program, port):
            retry = partial(worker.handle, self._handlers[call.nr], program, call)
            worker.listeners.reserved_ports.when_free(program, port, call, retry)
        return is_taken

    def _listen(self, program: TrappedProgram, call: Call, sock: Borrowed, hooks: Hooks) -> None:
        worker = self._worker
        state = hooks.state(sock)
        backlog = listen.backlog_of(call)
        self._remove_if_closed(self._servers.get(state.real_port))
        if self._waits_for_port(program, call, state.local_port if state.bound else 0):
            return
        is_foreign = state.program != program.number and hooks.gate(state.real_port) is not None
        if state.role == layout.LISTENER and (is_foreign or state.real_port in self._servers):
            sock.listen(backlog)
            if is_foreign:
                worker.listeners.claim(program)
            listen_barrier.reply_when_withdrawn(worker, program, call, state.local_port)
            return
        if state.role != layout.LISTENER and not tcp.has_failed(sock):
            raise Failure(errno.EINVAL)
        if state.role != layout.LISTENER:  # the worker itself gives a listener IP_MINTTL while its queue is full
            restricting_options.check_listen(worker, program, sock)
        with worker.listeners.within_limit(program), closing(new_twin(program, sock, state)) as twin:
            has_address = state.bound == layout.BOUND_ADDRESS or (state.bound and state.role != layout.CLIENT)
            address = state.local if has_address else ANY4 if twin.family == AF_INET else ANY
            port = state.local_port if state.bound else 0
            self._bind_twin(program, twin, twin_address(program, twin, address, port))
            with worker.port_claims.claiming(program, call, sock, binding_for(twin, name_of(twin), is_listening=True)):
                listen.listen_natively(twin, 1)
                row = self._open(program, sock, hooks, twin, backlog)
        listen_barrier.reply_when_reachable(worker, program, call, row)

    def _open(
        self, program: TrappedProgram, sock: Borrowed, hooks: Hooks, twin: _socket.socket, backlog: int
    ) -> Service:
        """Listen at a real port, and publish a Unix listener at which the worker accepts clients without hooks."""
        worker = self._worker
        identity = program.identity
        instance = self._worker.listeners.new_instance(program)
        address, port = program.hostname_ports.shown(TCP, name_of(twin))
        state = hooks.state(sock)._replace(local=address, local_port=port, program=program.number)
        state = state._replace(bound=state.bound or layout.BOUND_PORT)
        gate = Gate(new_id(), instance, layout.SERVICE_GATE, program.number, identity.source4, identity.source6)
        wildcard = "0.0.0.0" if twin.family == AF_INET else "::"
        ports = worker.hosts.node.port_range if identity.named else None  # other hosts reach only named programs
        lingering = worker.listeners.real_ports.lingering
        lingering.close_at(state.real_port)  # a socket that listens again may still be bound there
        try:
            real_port = hooks.listen(sock, state, gate, backlog, wildcard, ports, lingering.close_oldest)
        except OSError as error:
            raise Failure(errno.EADDRINUSE) if error.errno == errno.EADDRINUSE else error from None
        with ExitStack() as on_failure:
            on_failure.callback(sock.shutdown, socket.SHUT_RDWR)
            unix_listener = _socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
            on_failure.callback(unix_listener.close)
            row = listen.new_row(program, instance, twin, unix_listener, KERNEL_LISTENER)
            unix_listener.bind(row.listener)
            unix_listener.listen(backlog)
            listener = listen.new_listener(row, twin, twin.family)
            server = KernelListener(worker, hooks, listener, unix_listener, real_port, gate.id, self._sweep)
            self._serve(server)
            on_failure.callback(self._remove, server)
            server.add_backstop(backstop := hooks.open_backstop(sock, real_port))
            self._supervisor.store(inbound.key_of(row.cookie), program.number, [unix_listener.fileno(), backstop])
            listen.publish(worker, listener)
            worker.listeners.changed(listener.row)
            on_failure.pop_all()
        return listener.row


def _is_tcp(sock: Borrowed) -> bool:
    family, protocol = (sock.getsockopt(SOL_SOCKET, name) for name in (SO_DOMAIN, SO_PROTOCOL))
    return family in (AF_INET, AF_INET6) and protocol == IPPROTO_TCP
