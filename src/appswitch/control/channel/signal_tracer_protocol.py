"""The binary protocol between a worker and a program's signal tracer (`run --restart-calls`).

They share a SOCK_SEQPACKET socket pair, the *link*. Neither side blocks on it, and both continue without an answer that
is late. Tracers outlive upgrades, so this format may only gain kinds. Unknown kinds are ignored.
"""

import socket
import struct
from typing import NamedTuple

_FORMAT = struct.Struct("=5q")

#: From a new worker: make all threads repeat their trapped calls, which the previous worker may have received.
RECOVER = 1
#: From the worker: trace the process of this thread too.
ATTACH = 2
#: From the worker: this thread is a debugger, so detach from the thread that it knows as `value`, or from itself if
#: that is 0. The tracer sends the packet back when it has.
DETACH = 3
#: From the tracer: had this thread's interrupted `call` on the descriptor `value` begun to wait? The worker sends the
#: packet back with the answer in `value`.
WAS_WAITING = 4
#: From the tracer: this thread is about to repeat its call. `value` is 1 if no handler runs first.
RESTARTED = 5
#: From the worker: trace this process if a handler for the signals of children or timers lacks SA_RESTART. The tracer
#: sends the packet back once it sees the process's signals, or has failed to attach.
EXAMINE = 6
#: From the tracer: the result for this process. `value` is the mask of the signals whose handlers have SA_RESTART, and
#: `call` is 1 if the process stays traced.
EXAMINED = 7
#: From the tracer: this process is no longer traced, and may need an examination later.
RELEASED = 8
#: From the supervisor: trace the whole program from now on, starting with this thread.
ATTACH_PROGRAM = 9
#: From the worker: set this thread's signal mask to `serial`, and examine its process `value`. The tracer sends the
#: packet back when the mask is set, with 1 in `call`, or when it cannot attach.
TAKE_OVER = 10
#: From the tracer: it wants to stop threads of this process. The worker sends the packet back once it expects that.
PREPARE = 11
#: From the supervisor: send RELEASED for each process that has handlers, and is not traced.
SEARCH = 12
#: From the supervisor, before it closes the link for a debugger: end the transfers that would keep the tracer running.
END_TRANSFERS = 13


class TracerPacket(NamedTuple):
    """One message. `serial` matches an answer with its request, and `call` is the number of a system call."""

    kind: int
    tid: int = 0
    value: int = 0
    serial: int = 0
    call: int = 0


def send(link: socket.socket, packet: TracerPacket) -> bool:
    """Send a packet. Return False if the link is full or closed."""
    try:
        link.send(_FORMAT.pack(*packet), socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
    except OSError:
        return False
    return True


def receive(link: socket.socket) -> TracerPacket | None:
    """Return the next packet, or None if there is none. Raises EOFError if the other side has closed the link."""
    try:
        data = link.recv(_FORMAT.size, socket.MSG_DONTWAIT)
    except BlockingIOError:
        return None
    except ConnectionError:
        raise EOFError from None
    if not data:
        raise EOFError
    return TracerPacket._make(_FORMAT.unpack(data))
