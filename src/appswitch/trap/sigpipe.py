"""Whom a connection that is a Unix pair could kill.

The first write after the other side has closed gives SIGPIPE there; over TCP the second does, and what the other side
said last can be read before. So `--transport auto` takes a Unix pair only where both sides outlive the signal.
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

#: In a row of the table: its program leaves the transport to us, and would not outlive the signal.
AUTO_TCP = "auto-tcp"
_THREADS_KEPT = 256
_UNKNOWN = Dispositions(0, 0)


def asked_for(transport: str) -> str:
    """What the program of a row with this transport was started with, for people."""
    return options.AUTO if transport == AUTO_TCP else transport


@lru_cache(maxsize=4096)
def _of(tid: int, _place: int) -> Dispositions:
    """`_place`: where in memory the thread makes its calls. After exec that is elsewhere (ASLR), and so it is after
    another process has got its id.
    """
    try:
        return dispositions(tid)
    except OSError:
        return _UNKNOWN


@lru_cache(maxsize=4096)
def kills(tid: int, place: int) -> bool:
    """Does the signal end the caller? As of its first call: asking again costs next to nothing."""
    return _of(tid, place).are_default(signal.SIGPIPE)


def at_listen(call: Call, asked: str) -> str:
    """The transport for the row of a listener, from what its program was started with.

    Who attends to children may pass its connections on to programs of any kind: its accept() tells more.
    """
    found = _of(call.tid, call.ip)
    sure = not found.are_default(signal.SIGPIPE) and found.are_default(signal.SIGCHLD)
    return asked if sure or asked != options.AUTO else AUTO_TCP


def at_accept(worker: Worker, program: Program, call: Call, listener: Listener, flags: int) -> None:
    """Who accepts may be another process than the one that called listen(), or another program since."""
    if listener.accepted_by.get(call.tid) == call.ip:
        return
    if len(listener.accepted_by) >= _THREADS_KEPT:
        listener.accepted_by.clear()
    listener.accepted_by[call.tid] = call.ip
    row = listener.row
    if row.transport not in (options.AUTO, AUTO_TCP) or worker.listeners.get(listener.cookie) is not listener:
        return
    found = _of(call.tid, call.ip)
    # As inetd(8) does: it waits for its children, and the connection stays open when they become another program.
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
