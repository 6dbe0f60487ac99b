"""The first process of a sandbox. It signals the command, reports its changes, and ends the other processes.

A signal to the caller's process group, such as the terminal's, reaches the outer process, this one, and a command in
that group. The kernel signals the newest member first. So if this process has just received the signal that it is asked
to pass on, that was the group's, and such a command has it already.
"""

import os
import select
import signal
import time
from contextlib import suppress

from appswitch.features.sandbox.job.messages import REPORT, REQUEST, JobDescriptors
from appswitch.linux import folder_use
from appswitch.linux.events import signalfd
from appswitch.linux.process import inherited, sandbox_parents

#: Seconds from SIGTERM until the namespace ends, which kills all that is left in it.
_GRACE_PERIOD = 1.0
#: Seconds for which a received signal can match a request. An older one was sent to this process alone.
_MATCH_PERIOD = 2.0
_ALL_PROCESSES = -1


class SandboxInit:
    """The parent of the process `command`. With `keeps`, the other processes outlast that."""

    def __init__(self, command: int, fds: JobDescriptors, *, keeps: bool, is_in_callers_group: bool) -> None:
        self._command = command
        self._fds = fds
        self._keeps = keeps
        self._is_in_callers_group = is_in_callers_group
        self._received: dict[int, float] = {}
        self._status: int | None = None

    def run(self, home: str) -> None:
        """Serve until the sandbox ends. `home` is the lasting home, or ""."""
        sandbox_parents.take_name(sandbox_parents.INIT)
        signalfd.read_all(self._fds.signals)  # the command may have been forked too late for these
        inherited.close_all_but(self._fds)
        if home:
            folder_use.mark(home)
        if not self._serve():  # the outer process was killed
            if self._keeps:
                os.kill(self._command, signal.SIGKILL)
                self._await_others()
            return
        assert self._status is not None
        stays = self._keeps and self._reap()
        self._report(self._status, stays=stays)
        if stays:
            self._await_others()
        elif not self._keeps:
            self._end_others()

    def _serve(self) -> bool:
        """Return True when the command has exited, or False when the outer process has."""
        poll = select.poll()
        for fd in (self._fds.signals, self._fds.requests):
            poll.register(fd, select.POLLIN)
        self._reap()
        while self._status is None:
            ready = dict(poll.poll())
            for received in signalfd.read_all(self._fds.signals):
                if received.is_sent and self._is_in_callers_group:
                    self._received[received.number] = time.monotonic()
            if self._fds.requests in ready:
                if not (request := os.read(self._fds.requests, REQUEST.size)):
                    return False
                with suppress(OSError):  # the command's group is gone, or the terminal is
                    self._pass_on(*REQUEST.unpack(request))
            self._reap()
        return True

    def _pass_on(self, number: int, is_for_group: bool, gets_terminal: bool) -> None:
        was_groups = time.monotonic() - self._received.pop(number, -_MATCH_PERIOD) < _MATCH_PERIOD
        group = os.getpgid(self._command)
        if gets_terminal:
            with suppress(OSError):
                os.tcsetpgrp(self._fds.terminal, group)
        if (was_groups or is_for_group) and group != os.getpgrp():
            os.killpg(group, number)
        elif not was_groups:
            os.kill(self._command, number)

    def _reap(self) -> bool:
        """Handle the changes of all children. Return whether any child is left."""
        try:
            while (change := os.waitpid(-1, os.WNOHANG | os.WUNTRACED | os.WCONTINUED))[0]:
                pid, status = change
                if pid != self._command or self._status is not None:
                    continue
                if os.WIFSTOPPED(status) or os.WIFCONTINUED(status):
                    self._report(status)
                else:
                    self._status = status
        except ChildProcessError:
            return False
        return True

    def _report(self, status: int, *, stays: bool = False) -> None:
        with suppress(BrokenPipeError):
            os.write(self._fds.reports, REPORT.pack(status, stays))

    def _await_others(self) -> None:
        while self._reap():
            signal.sigwait([signal.SIGCHLD])

    def _end_others(self) -> None:
        assert os.getpid() == 1, "without its own namespace, this would signal all of the user's processes"
        with suppress(ProcessLookupError, PermissionError):
            os.kill(_ALL_PROCESSES, signal.SIGTERM)
            os.kill(_ALL_PROCESSES, signal.SIGCONT)
        deadline = time.monotonic() + _GRACE_PERIOD
        while self._reap() and (remaining := deadline - time.monotonic()) > 0:
            signal.sigtimedwait([signal.SIGCHLD], remaining)
