"""Tells a restarted call from a deliberate second one, when the first answer seemed to arrive.

Both have the same registers, so the thread's stack decides. That is examined only where a second call would get another
result than the first, such as EISCONN.
"""

import errno
import time
from collections.abc import Callable
from functools import partial

from appswitch.linux.sockets import sockaddr
from appswitch.linux.syscalls import restarted_call
from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.options import PTRACE
from appswitch.trap.program import TrappedProgram
from appswitch.trap.worker import Worker

#: Seconds until a thread is examined again that the worker has preempted on its way to sleep.
_RETRY_DELAY = 0.0005
#: The results of a first connect(), by the errno of a second one.
_FIRST_CONNECT = {errno.EISCONN: 0, errno.EALREADY: errno.EINPROGRESS}


def choose(
    worker: Worker,
    program: TrappedProgram,
    call: Call,
    cookie: int,
    if_restarted: Callable[[], object],
    otherwise: Callable[[], object],
) -> None:
    """Answer a call on the socket with this cookie by one of two functions, now or in a moment."""
    repeated = program.interruptions.repeated
    if program.interruptions.restarts.get(call.tid) == call.id:
        if_restarted()
    # A tracer loses no answer. And an old frame must not mislead a program forever that waits for EISCONN.
    elif program.options.generator == PTRACE or repeated.get(call.tid) == (call.nr, cookie):
        otherwise()
    elif (was_restarted := restarted_call.was_restarted(call.tid)) is None:
        retry = partial(choose, cookie=cookie, if_restarted=if_restarted, otherwise=otherwise)
        waiting = worker.pending.park(program, call)
        waiting.until(time.monotonic() + _RETRY_DELAY, partial(worker.handle, retry, program, call))
    elif was_restarted:
        if program.generator.valid(call):
            repeated[call.tid] = (call.nr, cookie)
        if_restarted()
    else:
        otherwise()


def fail_connect(worker: Worker, program: TrappedProgram, call: Call, cookie: int, error: int) -> None:
    """Fail a connect() on a socket that has been connected before, unless it is the restart of that first call."""
    fail = partial(program.answer, call, error)
    if error in _FIRST_CONNECT:
        choose(worker, program, call, cookie, partial(program.answer, call, _FIRST_CONNECT[error]), fail)
    else:
        fail()


def repeats_bind(raw: bytes, family: int, name: tuple[bytes, int]) -> bool:
    """Return whether a bind() to the sockaddr `raw` can be the one that has given a socket this address and port."""
    address, port = name
    if not port:
        return False
    return sockaddr.is_of_family(raw, family) and sockaddr.decode(raw) in (name, (address, 0))


def answer_repeated_bind(worker: Worker, program: TrappedProgram, call: Call, cookie: int) -> None:
    """Answer a call for which `repeats_bind` holds: with 0 if it is a restart, and otherwise with EINVAL."""
    succeed = partial(answer_bind, worker, program, call, cookie)
    if cookie in program.bound_unanswered or worker.pending_binds.is_started(cookie):
        succeed()
    else:
        choose(worker, program, call, cookie, succeed, partial(program.answer, call, errno.EINVAL))


def answer_bind(worker: Worker, program: TrappedProgram, call: Call, cookie: int) -> None:
    """Answer a bind() that the worker has carried out, and remember the socket if the answer is lost."""

    def on_sent(is_delivered: bool) -> None:
        if is_delivered:
            program.bound_unanswered.discard(cookie)
            worker.pending_binds.end(cookie)
        else:
            program.bound_unanswered.add(cookie)

    program.reply(call, then=on_sent)
