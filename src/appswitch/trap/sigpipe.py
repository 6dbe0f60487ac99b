"""Decides whether a Unix pair could kill a program with SIGPIPE.

On a Unix pair, the first write after the peer has closed raises SIGPIPE. Over TCP only the second does, and the peer's
last data can be read before that. So `--transport auto` uses a Unix pair only if both sides survive the signal.
"""

from __future__ import annotations

import signal
from dataclasses import replace
from functools import lru_cache
from socket import SOCK_CLOEXEC

from appswitch.linux.seccomp import Call
from appswitch.linux.signals import Dispositions, dispositions
from appswitch.trap import options
from appswitch.trap.program import Program
from appswitch.trap.sockets import Listener
from appswitch.trap.worker import Worker

#: A row's transport if its program asked for `auto`, but would be killed by the signal.
AUTO_TCP = "auto-tcp"
_THREADS_KEPT = 256
_UNKNOWN = Dispositions(0, 0)


def asked_for(transport: str) -> str:
    """Return the `--transport` that the program of a row with this transport was started with."""
    return options.AUTO if transport == AUTO_TCP else transport


@lru_cache(maxsize=4096)
def _of(tid: int, _place: int) -> Dispositions:
    """Return a thread's signal dispositions, cached.

    `_call_site` is the address from which the thread calls. It changes after an exec (ASLR) or a reuse of the thread's
    id, which invalidates the cache entry.
    """
    try:
        return dispositions(tid)
    except OSError:
        return _UNKNOWN


@lru_cache(maxsize=4096)
def kills(tid: int, place: int) -> bool:
    """Return whether SIGPIPE would kill the caller, as of its first call from this address."""
    return _of(tid, place).are_default(signal.SIGPIPE)


def at_listen(call: Call, asked: str) -> str:
    """Return the transport for a new listener's row, given the program's `--transport`.

    A program that handles SIGCHLD may pass connections to arbitrary children, so it gets TCP until `at_accept` knows
    more.
    """
    found = _of(call.tid, call.ip)
    sure = not found.are_default(signal.SIGPIPE) and found.are_default(signal.SIGCHLD)
    return asked if sure or asked != options.AUTO else AUTO_TCP


def at_accept(worker: Worker, program: Program, call: Call, listener: Listener, flags: int) -> None:
    """Update a listener's transport for the accepting process, which may differ from the one that called listen()."""
    if listener.accepted_by.get(call.tid) == call.ip:
        return
    if len(listener.accepted_by) >= _THREADS_KEPT:
        listener.accepted_by.clear()
    listener.accepted_by[call.tid] = call.ip
    row = listener.row
    if row.transport not in (options.AUTO, AUTO_TCP) or worker.listeners.get(listener.cookie) is not listener:
        return
    found = _of(call.tid, call.ip)
    # This is how inetd(8) behaves: it reaps its children, and they inherit the connection across exec.
    inherited = not flags & SOCK_CLOEXEC and not found.are_default(signal.SIGCHLD)
    passes_on = inherited and listener.holder[0] in (0, program.group(call.tid))
    if passes_on or found.are_default(signal.SIGPIPE):
        listener.kills = True
    transport = AUTO_TCP if listener.kills else options.AUTO
    if transport != row.transport:
        try:
            worker.table.put_service(replace(row, transport=transport))
        except OSError as error:
            worker.table_failed(error)
        else:
            listener.row = replace(row, transport=transport)
