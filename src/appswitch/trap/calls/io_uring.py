"""Gives a program with `--io-uring` rings that the kernel restricts to the operations of model/serving/rings.py.

A ring is restricted before the program gets it (`trap/ring_creators.py`), and the kernel lets nobody change that. Its
operations run with the files, memory and credentials of the thread that submits them. A forbidden one completes with
EACCES. A ring stays valid without the worker, so there is no state to recover.

A ring is installed first, and the answer follows. If the worker is killed in between, the repeated call gets a new
ring, and the first one stays open. Doing both in one step would be worse: the kernel would answer with descriptor 0.
But only one step is safe against signals, so it is used once a signal has interrupted one of a program's setups.
"""

import errno
import os
from functools import partial

from appswitch.control.channel import messages
from appswitch.launch.io_uring_filter import REGISTERED_RING
from appswitch.linux import libc
from appswitch.linux.process import closing, epoll, rights
from appswitch.linux.syscalls import io_uring
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.serving import rings
from appswitch.trap.answering.new_descriptors import CANCELLED
from appswitch.trap.options import KERNEL, PTRACE
from appswitch.trap.program import Failure, TrappedProgram, as_int
from appswitch.trap.ring_creators import Creator, RingCreators, RingRequest
from appswitch.trap.worker import Worker

_UNSIGNED = 0xFFFFFFFF


def setup(worker: Worker, program: TrappedProgram, call: Call) -> None:
    """Answer io_uring_setup() with a restricted ring, or park it until that exists."""
    if not program.options.io_uring:
        if not program.was_denied_ring:
            program.was_denied_ring = True
            worker.supervisor.send(messages.RingDenied(program.number))
        raise Failure(errno.ENOSYS)
    caller = rights.of_thread(call.tid)
    # An ordinary user's creator keeps the worker's groups, so the kernel cannot judge the caller's.
    if os.geteuid() != 0 and rings.is_disabled_for((caller.gid, *caller.groups), *io_uring.settings()):
        raise Failure(errno.EPERM)
    params = program.read(call, call.a1, io_uring.PARAMS_SIZE)  # this also proves that those rights are the caller's
    requested = io_uring.flags_of(params)
    if (flags := rings.setup_flags(requested)) is None:
        raise Failure(errno.EINVAL)
    if requested & rings.ATTACH_WQ:
        _require_ring(call, io_uring.attached_descriptor(params), if_closed=errno.ENXIO, if_other=errno.EINVAL)
    inputs = io_uring.inputs_of(io_uring.with_flags(params, flags))
    request = RingRequest(call.a0 & _UNSIGNED, inputs, _operations(program), caller)
    creators = worker.ring_creators.setdefault(program.number, RingCreators(worker.events))
    if (creator := creators.answered(call, request)) is None:
        waiting = worker.pending.park(program, call)
        creators.wait(call.tid, partial(waiting.resume, partial(worker.handle, setup, program, call)))
        return
    in_one_step = creators.was_interrupted or program.options.generator == PTRACE  # a tracer outlives the worker
    try:
        _hand_over(program, call, creator, requested, in_one_step=in_one_step)
    except OSError as error:
        if error.errno in CANCELLED:
            return  # the ring is kept for the call's repetition
        program.answer(call, error.errno or errno.ENOMEM)
        creator.release()


def _hand_over(program: TrappedProgram, call: Call, creator: Creator, requested: int, *, in_one_step: bool) -> None:
    """Answer with the creator's ring, then release it. Raises OSError if it has none, or the call cannot take it."""
    assert creator.answer is not None
    if code := creator.answer.error:
        raise OSError(code, os.strerror(code))
    try:
        ring = creator.copy_ring()
    except OSError:  # the creator was killed, or we have no free descriptor
        raise OSError(errno.ENOMEM, os.strerror(errno.ENOMEM)) from None
    with libc.closing_fd(ring):
        program.write(call, call.a1, io_uring.with_flags(creator.answer.params, requested))
        if not in_one_step:
            number = program.generator.install(call, ring, True)
            program.reply(call, number, partial(_on_answered, creator, number))
            return
        # The program may have reused the number. Unlike stat(), kcmp() cannot wait for a file that it has put there.
        has_stray = creator.stray >= 0 and epoll.is_same((os.getpid(), ring), (call.tid, creator.stray))
        program.generator.hand_over(call, ring, True, creator.stray if has_stray else -1)
    creator.release()


def _on_answered(creator: Creator, number: int, is_delivered: bool) -> None:
    """Release the creator, or keep its ring and that ring's number for the repetition of an interrupted call."""
    if is_delivered:
        creator.release()
    else:
        creator.stray = number


def probe(worker: Worker, program: TrappedProgram, call: Call) -> None:
    """Answer IORING_REGISTER_PROBE, for which the kernel would list the forbidden operations too."""
    if not call.a1 & REGISTERED_RING:
        fd = as_int(call.a0)
        _require_ring(call, fd, if_closed=errno.EINVAL if fd == -1 else errno.EBADF, if_other=errno.EOPNOTSUPP)
    if not call.a2 or (count := call.a3 & _UNSIGNED) > io_uring.MAX_PROBE_ENTRIES:
        raise Failure(errno.EINVAL)
    # The kernel also demands a buffer of zeros, but that would fail the repetition of an interrupted call.
    program.write(call, call.a2, io_uring.probe_result(_operations(program), max(io_uring.supported()), count))
    program.reply(call)


def _require_ring(call: Call, fd: int, *, if_closed: int, if_other: int) -> None:
    """Raise Failure with one of these errnos unless the caller's descriptor is a ring."""
    try:
        link = os.readlink(f"/proc/{call.tid}/fd/{fd}")
    except FileNotFoundError:
        raise Failure(if_closed) from None
    if link != closing.RING_LINK:
        raise Failure(if_other)


def _operations(program: TrappedProgram) -> frozenset[int]:
    try:
        return rings.operations(io_uring.supported(), has_hooks=program.options.generator == KERNEL)
    except OSError as error:
        raise Failure(error.errno or errno.ENOSYS) from None
