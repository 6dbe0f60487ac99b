"""Decides whether a Unix socket pair, which replaces a local TCP connection, could kill a program with SIGPIPE.

On a Unix pair, the first write after the peer has closed raises SIGPIPE. Over TCP only the second does, and the peer's
last data can be read before that. So `--transport auto` uses a Unix pair only if both sides survive the signal.
"""

from __future__ import annotations

import signal
from dataclasses import replace
from functools import lru_cache
from socket import SOCK_CLOEXEC

from appswitch.linux.process.procfs import Dispositions, dispositions, mapped_files
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.routing.client_kinds import aborts_connections
from appswitch.model.states import UP
from appswitch.trap import options
from appswitch.trap.options import AUTO_TCP
from appswitch.trap.program import TrappedProgram
from appswitch.trap.sockets import Listener
from appswitch.trap.worker import Worker

_UNKNOWN = Dispositions(0, 0)


def requested_transport(transport: str) -> str:
    """Return the `--transport` that the program of a service with this transport was started with."""
    return options.AUTO if transport == AUTO_TCP else transport


@lru_cache(maxsize=4096)
def dispositions_of(tid: int, _call_site: int) -> Dispositions:
    """Return a thread's signal dispositions, cached.

    `_call_site` is the address from which the thread calls. It changes after an exec (ASLR) or a reuse of the thread's
    id, which invalidates the cache entry.
    """
    try:
        return dispositions(tid)
    except OSError:
        return _UNKNOWN


def _aborts(call: Call) -> bool:
    """Return whether a server runs in .NET, which also needs TCP. That runtime always handles SIGSEGV."""
    handles_faults = not dispositions_of(call.tid, call.ip).are_default(signal.SIGSEGV)
    return handles_faults and aborts_connections(mapped_files(call.tid))


def at_listen(call: Call, requested: str) -> str:
    """Return a new listener's transport. A program that handles SIGCHLD may have children with other dispositions.

    It therefore gets TCP until `at_accept` has seen who accepts.
    """
    signals = dispositions_of(call.tid, call.ip)
    is_safe = not signals.are_default(signal.SIGPIPE) and signals.are_default(signal.SIGCHLD) and not _aborts(call)
    return requested if is_safe or requested != options.AUTO else AUTO_TCP


def at_accept(worker: Worker, program: TrappedProgram, call: Call, listener: Listener, flags: int) -> None:
    """Update a listener's transport for the accepting process, which may differ from the one that called listen()."""
    if listener.accepted_by.get(call.tid) == call.ip:
        return
    listener.accepted_by[call.tid] = call.ip
    if listener.row.transport not in (options.AUTO, AUTO_TCP):
        return
    signals = dispositions_of(call.tid, call.ip)
    # This is how inetd(8) behaves: it reaps its children, and they inherit the connection across exec.
    inherited = not flags & SOCK_CLOEXEC and not signals.are_default(signal.SIGCHLD)
    listening_pid, _ = listener.holder  # 0 if unknown
    passes_on = inherited and listening_pid in (0, program.group(call.tid))
    if passes_on or signals.are_default(signal.SIGPIPE) or (len(listener.accepted_by) == 1 and _aborts(call)):
        listener.needs_tcp = True
    set_transport(worker, listener, AUTO_TCP if listener.needs_tcp else options.AUTO)


def set_transport(worker: Worker, listener: Listener, transport: str) -> None:
    """Change the transport that the service table has for a listener of this worker."""
    row = listener.row
    if transport != row.transport and row.state == UP and worker.listeners.get(listener.cookie) is listener:
        try:
            worker.table.put_service(replace(row, transport=transport))
        except OSError as error:
            worker.table_failed(error)
        else:
            listener.row = replace(row, transport=transport)
