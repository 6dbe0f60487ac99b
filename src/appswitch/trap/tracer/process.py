"""The tracer process: passes one program's ptrace-trapped calls to a worker, and applies the worker's answers.

It lives as long as the program. To *park* a call is to let its stopped thread sleep, so that signals reach it.
"""

import errno
import itertools
import mmap
import os
import select
import signal
import socket
from collections import deque
from contextlib import suppress
from functools import partial

from appswitch.control.channel import tracer_protocol as protocol
from appswitch.launch.ptrace_filter import SIGNAL_DATA
from appswitch.linux import arch, libc
from appswitch.linux.events import signalfd
from appswitch.linux.events.timers import Timers
from appswitch.linux.process import vitals
from appswitch.linux.sockets.fd_passing import receive_with_fds
from appswitch.linux.syscalls import ptrace, registers
from appswitch.linux.syscalls.seccomp import ERESTARTNOINTR
from appswitch.trap.tracer import injection
from appswitch.trap.tracer.blocking_calls import interruption_of
from appswitch.trap.tracer.restarts import Restarts
from appswitch.trap.tracer.stopped_call import StoppedCall
from appswitch.trap.tracer.stops import Stops

# EXITKILL: a program without its tracer could attach one of its own, and let its calls through.
_OPTIONS = (
    ptrace.O_TRACESYSGOOD
    | ptrace.O_TRACEFORK
    | ptrace.O_TRACEVFORK
    | ptrace.O_TRACECLONE
    | ptrace.O_TRACEEXEC
    | ptrace.O_TRACESECCOMP
    | ptrace.O_EXITKILL
)
#: Seconds for which a thread stays stopped once its blocking connect() or accept() has begun to wait.
_PARK_AFTER = 0.005
#: The same for any other call. Its signals wait for the answer, as they do natively, unless that takes longer.
_STALLED_AFTER = 1.0
#: The maximum number of stops that are handled before the worker's requests.
_MAX_STOPS_PER_TURN = 64
#: How many descriptors the handling of one request may need.
_DESCRIPTORS_PER_REQUEST = 4
_MSG_CTRUNC = int(socket.MSG_CTRUNC)  # operations on the enum are slow
_PR_GET_SECUREBITS, _SECBIT_NO_SETUID_FIXUP = 27, 4
_WORD = (1 << 64) - 1


class OpenCalls:
    """The unanswered calls. A worker treats a call as pending while its id is in its slot of the shared memory."""

    def __init__(self) -> None:
        self.by_thread: dict[int, StoppedCall] = {}
        self.by_id: dict[int, StoppedCall] = {}
        self._slots = memoryview(mmap.mmap(-1, 8 * protocol.SLOTS)).cast("Q")
        self._free: list[int] = []
        self._serials = itertools.count(1)

    def add(self, call: StoppedCall) -> bool:
        """Assign a call a new id. Returns False if no slot is free."""
        slot = self._free.pop() if self._free else len(self.by_id)
        if slot >= protocol.SLOTS:
            return False
        call.id = self._slots[slot] = next(self._serials) * protocol.SLOTS + slot
        self.by_thread[call.tid] = self.by_id[call.id] = call
        return True

    def withdraw(self, call: StoppedCall) -> None:
        """Clear a call's slot, so that the worker sees it as gone."""
        self._slots[call.id % protocol.SLOTS] = 0

    def remove(self, call: StoppedCall) -> None:
        if self.by_id.pop(call.id, None) is not None:
            del self.by_thread[call.tid]
            self.withdraw(call)
            self._free.append(call.id % protocol.SLOTS)

    def share(self, file: int) -> None:
        """Switch to a new worker's memory. All calls get new ids, which invalidates those of the previous worker."""
        calls = list(self.by_id.values())
        for call in calls:
            self.remove(call)
        self._slots = memoryview(mmap.mmap(file, 8 * protocol.SLOTS)).cast("Q")
        for call in calls:
            self.add(call)


def seize(pid: int, uid: int) -> None:
    """Start tracing a process, with only its user's privileges. Raises OSError.

    The kernel therefore refuses another user's process, even one that has just reused the pid. It also remembers these
    privileges, so the program gains none by executing a set-user-ID file.
    """
    own_uid = os.geteuid()
    if uid != own_uid and libc.call("prctl", _PR_GET_SECUREBITS, 0, 0, 0, 0) & _SECBIT_NO_SETUID_FIXUP:
        raise PermissionError(errno.EPERM, "SECBIT_NO_SETUID_FIXUP keeps the switch from dropping its privileges")
    os.setresuid(uid, uid, own_uid)
    try:
        ptrace.request(ptrace.SEIZE, pid, 0, _OPTIONS)
    finally:
        os.setresuid(own_uid, own_uid, own_uid)


class Tracer:
    """Serves the threads that this process has seized. `link` is the socket to their worker."""

    def __init__(self, link: socket.socket) -> None:
        self._link, self._linked = link, True
        self._results: socket.socket | None = None
        #: The serial number of the last request to install a descriptor.
        self._installed = 0
        self._stops, self._calls = Stops(self._on_gone), OpenCalls()
        #: The calls that have not been sent to the worker yet.
        self._unsent: deque[StoppedCall] = deque()
        self._timers = Timers()
        self._restarts = Restarts(self._timers)
        #: The real last argument of each thread that repeats its call with PROCEED_MARK, which the filter lets pass.
        self._marked: dict[int, int] = {}
        self._children = signalfd.block_all(signal.SIGCHLD)
        self._poll = select.poll()
        self._poll.register(self._children, select.POLLIN)
        self._poll.register(link, select.POLLIN)
        self._requests = select.poll()
        self._requests.register(link, select.POLLIN)

    def run(self) -> None:
        """Serve until the program's last thread has exited."""
        with suppress(ChildProcessError):
            while True:
                self._timers.run_timers(self._timers.now())
                busy = self._handle_stops()
                self._send_calls()
                self._wait(0 if busy else self._timeout())

    def _timeout(self) -> float | None:
        return _PARK_AFTER if self._unsent else self._timers.next_timeout()

    def _wait(self, timeout: float | None) -> None:
        for fd, _ in self._poll.poll(None if timeout is None else 1000 * timeout):
            if fd == self._children:
                os.read(fd, 1024)
            else:
                self._on_request()

    # the program's threads --------------------------------------------------------------------------

    def _handle_stops(self) -> bool:
        """Handle a batch of stops. Returns True if more may be waiting."""
        for _ in range(_MAX_STOPS_PER_TURN):
            if (stop := self._stops.next()) is None:
                return False
            with suppress(ProcessLookupError):
                self._on_stop(*stop)
        return True

    def _on_stop(self, tid: int, code: int) -> None:
        event, number = divmod(code, 256)  # the PTRACE_EVENT_* or 0, and the signal
        if event == ptrace.EVENT_SECCOMP:
            if tid in self._marked:
                ptrace.request(ptrace.SYSCALL, tid)
            else:
                self._on_trapped(StoppedCall(tid, self._stops, entering=True))
        elif (call := self._calls.by_thread.get(tid)) is not None:
            self._on_interruption(call)
        elif code == ptrace.SYSCALL_STOP:
            self._on_syscall(tid)
        elif code == signal.SIGSYS and ptrace.seccomp_data(tid) == SIGNAL_DATA:
            self._on_trapped(StoppedCall(tid, self._stops, entering=False))
        elif event in (0, ptrace.EVENT_STOP) and self._restarts.on_signal(tid, number, is_event=bool(event)):
            pass
        elif event == ptrace.EVENT_STOP and number != signal.SIGTRAP:
            ptrace.request(ptrace.LISTEN, tid)  # job control: it stays stopped until SIGCONT
        else:
            ptrace.request(ptrace.CONT, tid, 0, 0 if event else number)

    def _on_syscall(self, tid: int) -> None:
        if tid in self._marked:
            registers.set_last_argument(tid, self._marked.pop(tid))
        if tid in self._restarts:
            self._restarts.on_syscall(tid)
        else:
            ptrace.request(ptrace.CONT, tid)

    def _on_trapped(self, call: StoppedCall) -> None:
        if not self._linked:
            self._finish(call, -errno.ENOSYS)  # as the kernel does when a seccomp listener is closed
        elif call.names_closed_descriptor():
            self._finish(call, -errno.EBADF)
        elif self._calls.add(call):
            self._unsent.append(call)
            self._park_later(call)
        else:
            self._finish(call, -errno.ENOBUFS)

    def _on_interruption(self, call: StoppedCall) -> None:
        """Handle a signal that has woken a parked call. An answer that is already on its way still wins."""
        if call.park_again():
            return
        self._calls.withdraw(call)
        while self._linked and self._requests.poll(0):
            self._on_request()
        self._finish_if_installed(call)
        if call.id in self._calls.by_id:
            self._release(call)
            self._restarts.cancel(call.tid)
            call.interrupt()

    def _on_gone(self, tid: int) -> None:
        self._marked.pop(tid, None)
        self._restarts.forget(tid)
        if (call := self._calls.by_thread.get(tid)) is not None:
            call.gone = True
            self._release(call)

    def _release(self, call: StoppedCall) -> None:
        self._calls.remove(call)
        self._timers.cancel(call.timer)

    def _park_later(self, call: StoppedCall) -> None:
        self._timers.cancel(call.timer)
        delay = _STALLED_AFTER if call.interruption == -ERESTARTNOINTR else _PARK_AFTER
        call.timer = self._timers.call_later(delay, partial(self._park, call))

    def _park(self, call: StoppedCall) -> None:
        if call.interruption == -ERESTARTNOINTR:  # a blocking call must be interruptible even if its worker is stuck
            call.interruption = interruption_of(call.tid, call.registers)
        with suppress(ProcessLookupError):
            call.park()

    def _on_waiting(self, call: StoppedCall) -> None:
        """Let signals reach a call that the worker has left waiting, if they would do so natively."""
        if call.interruption == -ERESTARTNOINTR and not call.parked:
            call.interruption = interruption_of(call.tid, call.registers)
            if call.interruption != -ERESTARTNOINTR:
                self._park_later(call)

    # the worker -------------------------------------------------------------------------------------

    def _send_calls(self) -> None:
        while self._unsent:
            call = self._unsent[0]
            saved = call.registers
            fields = [value & _WORD for value in (saved.ip, *saved.arguments, self._installed)]
            try:
                if call.id in self._calls.by_id:
                    data = protocol.CALL.pack(call.id, call.tid, 0, saved.number, arch.AUDIT_ARCH, *fields)
                    self._link.send(data, socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
            except OSError:  # the link is full or closed
                return
            self._unsent.popleft()

    def _link_has_descriptors(self) -> bool:
        """Return whether the next request comes with descriptors, without receiving it."""
        try:
            _, _, flags, _ = self._link.recvmsg(1, 0, socket.MSG_PEEK)
        except OSError:
            return False
        return bool(flags & _MSG_CTRUNC)

    def _on_request(self) -> None:
        if self._link_has_descriptors():
            vitals.wait_until_can_open(_DESCRIPTORS_PER_REQUEST)  # or the kernel would discard them
        data, fds = receive_with_fds(self._link, max_fds=2)
        try:
            if not data:
                self._on_unlinked()
                return
            kind, call_id, serial, value, cloexec = protocol.REQUEST.unpack(data)
            call = self._calls.by_id.get(call_id)
            if kind == protocol.HELLO:
                self._on_hello(*fds)
            elif kind in (protocol.REPLACE, protocol.HAND_OVER):
                self._install(call, serial, fds, value if kind == protocol.REPLACE else None, cloexec)
                if call is not None and value != protocol.AWAIT_ANSWER:
                    self._finish_if_installed(call)
            elif call is None:
                pass  # it was interrupted
            elif kind == protocol.RESEND:
                self._unsent.append(call)
            elif kind != protocol.UNAWAITED:  # ANSWER or PROCEED
                self._finish(call, value if kind == protocol.ANSWER else None)
            elif serial == protocol.WAITING_SERIAL:
                self._on_waiting(call)
            elif call.failure is not None and call.failure[0] == serial:
                self._finish(call, call.failure[1])  # the worker did not wait for this installation, and it failed
        finally:
            for fd in fds:
                os.close(fd)

    def _on_hello(self, results: int, slots: int) -> None:
        if self._results is not None:
            self._results.close()
        self._results = socket.socket(fileno=os.dup(results))
        self._installed = 0
        for call in list(self._calls.by_id.values()):
            self._finish_if_installed(call)
        self._calls.share(slots)
        self._unsent = deque(self._calls.by_id.values())

    def _on_unlinked(self) -> None:
        """Fail all calls, because every process of the switch has died and no worker can follow."""
        self._linked = False
        self._poll.unregister(self._link)
        for call in list(self._calls.by_id.values()):
            self._finish(call, -errno.ENOSYS)

    def _finish_if_installed(self, call: StoppedCall) -> None:
        """Answer an open call that has its new descriptor, because repeating it would leak that."""
        if call.new_descriptor is not None and call.id in self._calls.by_id:
            self._finish(call, call.new_descriptor)

    def _finish(self, call: StoppedCall, result: int | None) -> None:
        """Answer the call, or let it proceed if `result` is None."""
        if call.gone:
            return
        with suppress(ProcessLookupError):
            if result is not None:
                self._restarts.cancel(call.tid)
                call.answer(result if call.new_descriptor is None else call.new_descriptor)
            elif call.proceed(stop_at_exit=call.tid in self._restarts):
                self._marked[call.tid] = call.registers.arguments[-1]
        self._release(call)

    def _install(
        self, call: StoppedCall | None, serial: int, fds: list[int], target: int | None, cloexec: bool
    ) -> None:
        """Install the descriptor in `fds` at `target`. Without a target, its new number is the call's result."""
        self._installed, result = serial, -errno.ENOENT
        if call is not None:
            try:
                result = injection.install(call, fds[0], target, cloexec)
            except OSError as error:
                result = -(error.errno or errno.EIO)
                call.failure = serial, result
            # Close it now, because the worker or the peer may check whether the socket is still open.
            os.close(fds.pop())
            if target is None and result >= 0:
                call.new_descriptor = result
            if not call.gone and not call.parked:
                self._park_later(call)
        if self._results is not None:
            with suppress(OSError):  # the worker has died, or has not read earlier results
                self._results.send(protocol.RESULT.pack(serial, result), socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
