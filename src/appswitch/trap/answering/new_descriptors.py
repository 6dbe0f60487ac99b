"""Answers a trapped call, such as accept(), with a new descriptor.

Installing and answering in one step would let the program run while the worker's ioctl still holds the socket. So the
descriptor is installed first, and the answer follows with the others (`trap.answering.answers`). If a signal ends the
call in between, the process has a *stray* descriptor, whose number it does not know. The worker takes the socket back,
and uses that number for the process's next new descriptor. If the worker dies in between, its successor sends the
answer.
"""

import errno
import os
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from appswitch.linux.process import pidfd, procfs
from appswitch.linux.sockets.view import view
from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.options import PTRACE
from appswitch.trap.program import TrappedProgram, cookie_of
from appswitch.trap.worker import Worker

#: An installation fails with these errors if the call was interrupted, or its thread has exited.
CANCELLED = (errno.ENOENT, errno.ESRCH, errno.EINPROGRESS)


def hand_over(
    worker: Worker, program: TrappedProgram, call: Call, ours: int, cloexec: bool, take_back: Callable[[int], object]
) -> None:
    """Answer with a copy of the socket `ours`. Raises OSError if nothing was installed: EMFILE, or one of CANCELLED.

    If the answer is lost later, `take_back` gets ownership of a new copy.
    """
    generator = program.generator
    try:
        if program.strays and (stray := _find_stray(program, call)) >= 0:
            generator.hand_over(call, ours, cloexec, stray)
            del program.strays[program.group(call.tid), stray]
        elif program.options.generator != PTRACE and time.monotonic() < program.interruptions.expected_until:
            generator.hand_over(call, ours, cloexec)
        else:
            cookie = cookie_of(view(ours))
            worker.pending_installs.add(program.number, call, cookie)
            number = generator.install(call, ours, cloexec)
            program.reply(call, number, partial(on_answered, program, call, number, cookie, take_back))
    except OSError as error:
        if error.errno in CANCELLED:
            program.interruptions.note(call)
        raise


def on_answered(
    program: TrappedProgram,
    call: Call,
    number: int,
    cookie: int,
    take_back: Callable[[int], object],
    is_delivered: bool,
) -> None:
    """Take back the socket that was installed at `number`, unless the caller has learned of it."""
    if not is_delivered and (copy := _copy(call.tid, number, cookie)) >= 0:
        with suppress(OSError):  # the thread has just exited
            program.strays[program.group(call.tid), number] = cookie
        take_back(copy)


def vacate_stray(program: TrappedProgram, call: Call) -> None:
    """Put an unused socket at the caller's stray descriptor, because another process may get that connection."""
    if (number := _find_stray(program, call)) >= 0:
        with socket.socket(socket.AF_UNIX) as unused:
            program.replace(call, unused.fileno(), number, True)
            program.strays[program.group(call.tid), number] = cookie_of(unused)


def _find_stray(program: TrappedProgram, call: Call) -> int:
    """Return the number of the newest stray descriptor of the calling process, or -1. Closed ones are forgotten."""
    for (pid, number), cookie in reversed(list(program.strays.items())):
        if not _has_socket(pid, number, cookie):
            del program.strays[pid, number]
        elif pid == program.group(call.tid) and _has_socket(call.tid, number, cookie):
            return number
    return -1


def recover(worker: Worker, program: TrappedProgram) -> None:
    """Answer the calls in which the previous worker has installed a descriptor. A tracer does that by itself."""
    for call, cookie in worker.pending_installs.take_left_over(program.number):
        if program.options.generator != PTRACE and program.generator.valid(call):
            for number, link in procfs.links(call.tid).items():
                if link.startswith("socket:") and _has_socket(call.tid, number, cookie):
                    program.generator.reply(call, number)
                    break


def _has_socket(tid: int, number: int, cookie: int) -> bool:
    if (copy := _copy(tid, number, cookie)) >= 0:
        os.close(copy)
    return copy >= 0


def _copy(tid: int, number: int, cookie: int) -> int:
    """Return a copy of a thread's descriptor if it is the socket with this cookie, and otherwise -1."""
    if (copy := pidfd.copy_of(tid, number)) >= 0:
        with suppress(OSError):  # it is no socket
            if cookie_of(view(copy)) == cookie:
                return copy
        os.close(copy)
    return -1
