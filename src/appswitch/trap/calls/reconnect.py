"""Handles a connect(2) on a socket that has been connected before. It passes connect(AF_UNSPEC) to `disconnect`.

Programs repeat a connect() to learn the result of a non-blocking one, or because a signal has interrupted it. Each gets
the answer that TCP would give.
"""

import errno
import os
from socket import AF_INET, SOL_SOCKET

from appswitch.linux.sockets.sockopt import SO_ERROR, TCP_CLOSE, TCP_SYN_SENT
from appswitch.linux.sockets.tcp import state_of
from appswitch.linux.syscalls.seccomp import Call
from appswitch.table.connections.ends import TCP, UNIX, SocketRecord
from appswitch.trap.addresses import bound_ports
from appswitch.trap.calls import restarts
from appswitch.trap.calls.disconnect import disconnect, mark_closed
from appswitch.trap.program import Borrowed, Failure, TrappedProgram
from appswitch.trap.transports import egress, full_queue, remote
from appswitch.trap.transports.attempt import CLOSED_PORT, Attempt, loopback_address, raw_connect
from appswitch.trap.worker import Worker

_INET = int(AF_INET)


def answer(attempt: Attempt, *, is_connect: bool) -> bool:
    """Answer the call, unless it starts a new connection: then return False. `is_connect` is False for AF_UNSPEC."""
    program = attempt.program
    call = attempt.call
    end = attempt.previous_end
    lost_result = program.interruptions.take_connect(call)
    was_started = attempt.cookie in program.refused if end is None else not end.closed
    was_started = was_started or program.interruptions.faulted.get(call.tid) == attempt.cookie
    if is_connect and end is not None and lost_result != errno.EINTR and full_queue.wait_again(attempt, end):
        return True
    if lost_result is not None and is_connect and was_started:
        program.answer(call, lost_result)
        return True
    if end is None and attempt.cookie in program.refused:
        program.refused.discard(attempt.cookie)
        if is_connect:
            _report_refusal(attempt.sock, attempt.family)
    if not is_connect:
        disconnect(attempt)
        return True
    return end is not None and _connect_again(attempt, end)


def _report_refusal(sock: Borrowed, family: int) -> None:
    """Report a refused non-blocking connect() once, at the next connect(). The kernel has stored that error."""
    code = raw_connect(sock.fileno(), loopback_address(family, CLOSED_PORT, v4=family == _INET))
    if code:
        raise Failure(code)


def _connect_again(attempt: Attempt, end: SocketRecord) -> bool:
    """Answer a connect() on a socket that an earlier one has connected. Return False if it can connect again."""
    worker = attempt.worker
    program = attempt.program
    call = attempt.call
    try:
        if (background := worker.background.get(end.cookie)) is not None and background.connect_again(attempt):
            return True
        return not end.closed and _answer_repeated_connect(worker, program, call, attempt.sock, end)
    except Failure as failure:
        restarts.fail_connect(worker, program, call, end.cookie, failure.errno)
        return True


def _answer_repeated_connect(
    worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed, end: SocketRecord
) -> bool:
    """Answer as TCP does: 0 once after EINPROGRESS, then EISCONN. Return False if the socket can connect again."""
    if end.kind == UNIX:
        if not end.in_progress:
            raise Failure(errno.EISCONN)
        if (waiting := worker.connecting.get(end.cookie)) is not None:
            if not os.get_blocking(sock.fileno()):
                raise Failure(errno.EALREADY)
            waiting.park(program, call, sock)
            return True
        code = sock.getsockopt(SOL_SOCKET, SO_ERROR)
        if code:  # an unreported reset; TCP returns it here, and can then be connected again
            mark_closed(worker, end)
            raise Failure(code)
        end.in_progress = False
        program.reply(call)
        return True
    if end.in_progress and end.kind != TCP and state_of(sock) in (TCP_CLOSE, TCP_SYN_SENT):
        end.in_progress = False  # an earlier worker started it, and it has failed or is still pending
    if end.in_progress:
        end.in_progress = False
        program.reply(call)
        return True
    if worker.remote_connects and remote.connect_again(worker, program, call, sock, end):
        return True
    # A real TCP socket knows its own state.
    state = state_of(sock)
    if state == TCP_CLOSE and end.kind != TCP:
        if (code := sock.getsockopt(SOL_SOCKET, SO_ERROR)) not in (0, errno.ECONNRESET, errno.EPIPE):
            raise Failure(code)  # the result of a non-blocking connect()
        return False
    if state == TCP_CLOSE and end.leads_outside:  # through the program's own tunnel, so the kernel has the answer
        worker.ends.forget(end.cookie)
        return False
    if state == TCP_SYN_SENT:
        if not os.get_blocking(sock.fileno()):
            raise Failure(errno.EALREADY)
        egress.wait_established(worker, program, call, os.dup(sock.fileno()))
        return True
    closed_address = loopback_address(end.family, CLOSED_PORT, v4=end.family == _INET)
    code = raw_connect(sock.fileno(), closed_address)
    if state == TCP_CLOSE and code in (errno.EINPROGRESS, errno.ECONNREFUSED):
        if code == errno.EINPROGRESS:
            raw_connect(sock.fileno(), closed_address)  # consume the refusal, or the next connect() would get it
        worker.ends.forget(end.cookie)  # the old connection is over, and the kernel has started a new one
        return False
    if state == TCP_CLOSE and code in (errno.ECONNRESET, errno.ECONNABORTED, errno.EPIPE):
        end.local = bound_ports.unbound_name(end)  # the kernel has reported the reset, and disconnected the socket
    if code:
        raise Failure(code)
    program.reply(call)
    return True
