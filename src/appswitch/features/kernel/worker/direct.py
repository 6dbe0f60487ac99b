"""Connects a trapped client straight to a listener of the kernel generator on this host, so that no data is copied.

The client's worker announces a socket of the host to the listener's *gate* (a BPF filter), connects it over loopback,
and puts it in the place of the client's socket. If that handshake does not complete at once, the client takes the
fallback (`inbound.py`), which handles full queues and closed listeners.

A client takes the fallback from the start in these cases:

- It has `--sandbox`, an allow list, `--egress deny` or `--transport tcp`, or the kernel lacks Landlock.
- It has bound its socket, shares it with another process, or has set a rare option such as SO_ZEROCOPY.
"""

import _socket
import errno
import os
import socket
from contextlib import closing

from appswitch.features.kernel import layout
from appswitch.features.kernel.worker import gate_links, inbound
from appswitch.features.kernel.worker.gate_links import GateLink
from appswitch.linux.bpf import maps
from appswitch.linux.libc import closing_fd
from appswitch.linux.sockets import tcp
from appswitch.model.service import Service
from appswitch.model.telemetry import flow
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.table.connections.ends import KERNEL
from appswitch.trap.options import may_dial_gates
from appswitch.trap.program import cookie_of, read_options
from appswitch.trap.sockets import copy_to_remote
from appswitch.trap.transports import acceptors, egress, unix
from appswitch.trap.transports import tcp as tcp_transport
from appswitch.trap.transports.attempt import Attempt
from appswitch.trap.worker import GateDialer, Worker

#: A socket with one of these options is not replaced.
_NATIVE_OPTIONS = unix.TCP_ONLY | acceptors.SPECIAL_OPTIONS


class DirectConnects(GateDialer):
    def __init__(self, worker: Worker) -> None:
        self._worker = worker

    def connect(self, attempt: Attempt, row: Service, addresses: ConnectionAddresses) -> bool:
        link = gate_links.read(row.cookie)
        if link is None or not _may_replace(attempt):
            return False
        with closing(tcp.ipv4_capable_socket(attempt.family)) as ours:
            if not _dial(attempt, ours, link, addresses):
                return False
            ours.setblocking(True)
            is_nonblocking = attempt.copy_settings(ours)
            if not _install(attempt, ours, addresses):
                tcp_transport.connect(attempt, lambda near, _: self.splice(near, ours.fileno()), addresses)
                return True
            code = errno.EINPROGRESS if is_nonblocking else _confirm(ours)
        self._worker.counters.add("kernel")
        attempt.record_connected(flow.KERNEL)
        attempt.program.answer(attempt.call, code)
        return True

    def splice(self, near: int, far: int) -> None:
        with closing(tcp.socket_of(os.dup(near))) as to_client, closing(tcp.socket_of(os.dup(far))) as to_server:
            tcp.reset_on_close(to_client)
            to_server.setblocking(False)
            to_server.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, tcp.END_AT_CLOSE)
            inbound.splice(self._worker, to_client, to_server)


def _may_replace(attempt: Attempt) -> bool:
    """Return whether a socket of the host may replace the caller's, and find the epolls that have that."""
    program = attempt.program
    options = program.options
    return (
        may_dial_gates(options.transport, options.egress, bool(options.egress_allow), options.sandbox)
        and attempt.previous_end is None
        and not (attempt.bound_port or attempt.scope)
        and program.owns(attempt.sock)
        and _NATIVE_OPTIONS.isdisjoint(program.touched.get(attempt.cookie, ()))
        and attempt.find_registrations()
    )


def _is_open(link: GateLink) -> bool:
    """Return whether the real port still belongs to the link's listener. Raises OSError."""
    with closing_fd(maps.open_map(link.gates_map)) as fd:
        gate = maps.BpfMap(fd, layout.MAPS["gates"]).get(layout.U32.pack(link.port))
    return gate is not None and layout.Gate.unpack(gate).id == link.gate


def _dial(attempt: Attempt, ours: _socket.socket, link: GateLink, addresses: ConnectionAddresses) -> bool:
    """Connect our non-blocking socket through the gate, and return whether the listener has taken it at once."""
    program = attempt.program
    try:
        if not _is_open(link):
            return False
        os.fchown(ours.fileno(), program.identity.uid, -1)
        with closing_fd(maps.open_map(link.arrivals_map)) as fd:
            arrivals = maps.BpfMap(fd, layout.MAPS["arrivals"])
            caller = inbound.announce(arrivals, ours, link.port, addresses, layout.LOCAL)
            copy_to_remote(read_options(attempt.sock, program.touched.get(attempt.cookie, ())), ours)
            ours.connect_ex(tcp.address_for(ours, ("127.0.0.1", link.port)))
            is_connected = not (tcp.is_connecting(ours) or tcp.has_failed(ours))
            arrival = arrivals.get(caller)  # the hooks delete it when the server's side is established
            if arrival is None or (is_connected and layout.was_admitted(arrival)):
                return True
            arrivals.delete(caller)
    except OSError:
        pass  # for example, the maps have gone with their last program
    return False


def _confirm(ours: _socket.socket) -> int:
    """Return the errno of a blocking connect(), or 0. If the server has already reset it, a read will report that."""
    return 0 if tcp.has_failed(ours) else egress.confirm(ours)


def _install(attempt: Attempt, ours: _socket.socket, addresses: ConnectionAddresses) -> bool:
    """Install our socket in the caller. Return False, and change nothing, if the caller must keep its own."""
    end = attempt.register_end(cookie_of(ours), KERNEL, addresses, {}, in_progress=False)
    is_swapped = False
    try:
        is_swapped = attempt.swap(ours)
    finally:
        if is_swapped:
            attempt.program.touched.pop(attempt.cookie, None)
        else:
            attempt.worker.ends.forget(end.cookie)
    return is_swapped
