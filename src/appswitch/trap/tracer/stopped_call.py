"""Controls a thread that ptrace has stopped in a system call: answers it, continues it, or makes it run other calls."""

import errno
import os
import signal
from collections.abc import Sequence
from contextlib import suppress

from appswitch.launch.ptrace_filter import PROCEED_MARK
from appswitch.linux.arch import NR
from appswitch.linux.process import procfs
from appswitch.linux.syscalls import ptrace, registers
from appswitch.linux.syscalls.registers import Registers
from appswitch.linux.syscalls.seccomp import ERESTARTNOINTR
from appswitch.trap.tracer.blocking_calls import INTERRUPTIBLE
from appswitch.trap.tracer.stops import Stops

_ALL_SIGNALS, _INT_MASK = (1 << 64) - 1, (1 << 32) - 1
#: With this number of descriptors, ppoll(2) fails immediately.
_TOO_MANY = -1


class StoppedCall:
    """A call stopped before (`entering`) or after its entry. Methods raise ProcessLookupError if it is killed."""

    def __init__(self, tid: int, stops: Stops, *, entering: bool) -> None:
        self.tid, self._stops, self._entering = tid, stops, entering
        self.registers = Registers(tid)
        #: The id by which a worker refers to the call.
        self.id = 0
        self.parked = False
        #: The call's result if a signal interrupts it.
        self.interruption = -ERESTARTNOINTR
        #: The timer that will park it.
        self.timer = 0
        #: Whether the thread has exited or executed another program. Its id may belong to another process by now.
        self.gone = False
        #: The number of the new descriptor that the call must return, once that is installed.
        self.new_descriptor: int | None = None
        #: The serial number and the result of the last request that has failed.
        self.failure: tuple[int, int] | None = None
        #: The thread's own signal mask, while ours replaces it.
        self._mask: int | None = None
        self._missed_stop = False
        #: The mask of the signals that the thread may take, without effect, on its way to the next call.
        self._discarded = 0

    def names_closed_descriptor(self) -> bool:
        """Return whether the call asks for the address of a descriptor that is not open, so that it needs no worker.

        Programs such as uWSGI search for their sockets by trying every number up to the limit of open files.
        """
        if self.registers.number not in (NR.getsockname, NR.getpeername):
            return False
        try:
            os.lstat(f"/proc/{self.tid}/fd/{self.registers.arguments[0] & _INT_MASK}")
        except OSError as error:
            return error.errno == errno.ENOENT and os.access(f"/proc/{self.tid}/fd", os.R_OK)  # hidepid gives it, too
        return False

    def answer(self, result: int) -> None:
        self._wake()
        self.registers.finish(result)
        self._resume(ptrace.CONT)

    def proceed(self, *, stop_at_exit: bool) -> bool:
        """Let the kernel execute the call. Return True if it is repeated with PROCEED_MARK, to pass the filter."""
        if self._entering:
            self._resume(ptrace.SYSCALL if stop_at_exit else ptrace.CONT)
            return False
        self._enter(self.registers.number, [*self.registers.arguments[:-1], PROCEED_MARK])
        self._resume(ptrace.SYSCALL)
        return True

    def park(self) -> None:
        """Make the thread sleep in ppoll(), because a stopped thread receives no signals. A signal stops it again."""
        # No descriptors and no timeout. The first argument stays, because aarch64 would restart the call with ours.
        self._enter(NR.ppoll, (self.registers.arguments[0], 0, 0, 0, 0))
        self._entering, self.parked = False, True
        self._resume(ptrace.SYSCALL)

    def park_again(self) -> bool:
        """Put a woken thread back to sleep if it would not have been woken without a tracer, and return whether so."""
        self.parked = False
        signals = procfs.signal_masks(self.tid)
        if signals.deliverable & ~signals.ignored:
            return False
        self._discarded = signals.deliverable
        self._execute_nothing()
        if self._missed_stop:
            return False
        self.park()
        return True

    def interrupt(self) -> None:
        """End a parked call after a signal. The kernel chooses between EINTR and a restart, as it does natively."""
        if self._mask is not None:  # other calls were executed since, so the first argument must be set again
            self._execute_nothing()
        self.registers.finish(self.interruption, restartable=self.interruption != -errno.EINTR)
        self._missed_stop = True  # the kernel must process that code even if another thread has taken the signal
        self._resume(ptrace.CONT)

    def execute(self, number: int, *arguments: int) -> int:
        """Make the thread execute another system call, and return its result. Raises OSError."""
        self._enter(number, arguments)
        ptrace.request(ptrace.SYSCALL, self.tid)
        self._await_syscall_stop(will_resume=False)
        self._entering = False
        if (result := registers.result_of(self.tid)) < 0:
            raise OSError(-result, os.strerror(-result))
        return result

    def return_to_entry(self) -> None:
        """Leave the thread stopped at the entry of its own call, as it was before any `execute`."""
        if self._mask is not None:
            self._enter(self.registers.number, self.registers.arguments)
            self._entering = True
            self._restore()

    def prepare_detach(self) -> None:
        """Like `return_to_entry`, for a thread from which the tracer detaches next.

        Detaching wakes a thread as a signal does, which would cut its call short. So the thread starts that call anew,
        unless a real signal has come meanwhile.
        """
        if (
            self._mask is not None
            and self.registers.number in INTERRUPTIBLE
            and not procfs.signal_masks(self.tid).blocked_pending & ~self._mask
        ):
            self.registers.rewind(self.registers.number, self.registers.arguments)
            self._restore()
        else:
            self.return_to_entry()

    def _execute_nothing(self) -> None:
        """Make the thread execute a call that has no effect, and the same first argument as its own."""
        with suppress(OSError):
            self.execute(NR.ppoll, self.registers.arguments[0], _TOO_MANY, 0, 0, 0)

    def _enter(self, number: int, arguments: Sequence[int]) -> None:
        """Advance the thread to the entry of this system call."""
        if self.gone:
            raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH))
        self._wake()
        if self._mask is None:  # no signal handler may run with our register values
            self._mask = ptrace.signal_mask(self.tid)
            ptrace.set_signal_mask(self.tid, _ALL_SIGNALS & ~self._discarded)
        if self._entering:
            self.registers.substitute(number, arguments)
        else:
            self.registers.rewind(number, arguments)
            ptrace.request(ptrace.SYSCALL, self.tid)
            self._await_syscall_stop(will_resume=True)

    def _wake(self) -> None:
        if self.parked:
            self.parked = False
            ptrace.request(ptrace.INTERRUPT, self.tid)
            self._await_syscall_stop(will_resume=True)

    def _await_syscall_stop(self, *, will_resume: bool) -> None:
        while (code := self._stops.next_of(self.tid, will_resume=will_resume)) != ptrace.SYSCALL_STOP:
            event, number = divmod(code, 256)  # the PTRACE_EVENT_* or 0, and the signal
            if not event and self._discarded >> number - 1 & 1:
                ptrace.set_signal_mask(self.tid, _ALL_SIGNALS)  # or a stream of them would keep the tracer here
                ptrace.request(ptrace.SYSCALL, self.tid)
                continue
            # SIGSTOP cannot be blocked. The process stops now, and this thread follows when it is resumed.
            self._missed_stop |= number != signal.SIGTRAP
            ptrace.request(ptrace.SYSCALL, self.tid, 0, 0 if event else number)

    def _resume(self, how: int) -> None:
        self._restore()
        ptrace.request(how, self.tid)

    def _restore(self) -> None:
        if self._mask is not None:
            ptrace.set_signal_mask(self.tid, self._mask)
            self._mask, self._discarded = None, 0
        if self._missed_stop:
            ptrace.request(ptrace.INTERRUPT, self.tid)
