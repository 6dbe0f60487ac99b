"""The process that the caller has started. It passes signals on to the command, and stops and exits as that does."""

import fcntl
import os
import select
import signal
import termios
from contextlib import suppress
from typing import NoReturn

from appswitch.features.sandbox.job import terminal
from appswitch.features.sandbox.job.messages import REPORT, REQUEST, JobDescriptors
from appswitch.features.sandbox.job.terminal import TerminalRelay
from appswitch.linux import libc
from appswitch.linux.events import signalfd
from appswitch.linux.process import inherited, sandbox_parents
from appswitch.model.sandbox.job_control import OWN_GROUP, SHARED_GROUP

_PR_SET_DUMPABLE = 4
_WANTS_TERMINAL = (signal.SIGTTIN, signal.SIGTTOU)
_JOB_SIGNALS = (signal.SIGCONT, signal.SIGTSTP, *_WANTS_TERMINAL)
#: The keys that send these signals.
_KEYS: dict[int, int] = {signal.SIGINT: termios.VINTR, signal.SIGQUIT: termios.VQUIT, signal.SIGTSTP: termios.VSUSP}


class OuterProcess:
    """The parent of the process `init`. All signals are blocked. `arrangement` is one of `job_control`."""

    def __init__(self, init: int, fds: JobDescriptors, arrangement: str, relay: TerminalRelay | None) -> None:
        self._init = init
        self._fds = fds
        self._arrangement = arrangement
        self._relay = relay

    def run(self) -> NoReturn:
        sandbox_parents.take_name(sandbox_parents.OUTER)
        inherited.close_all_but([*self._fds, *(self._relay.descriptors() if self._relay else ())])
        try:
            status, init_stays = self._serve()
            init_status = 0 if init_stays else os.waitpid(self._init, 0)[1]
        finally:
            if self._relay is not None:
                self._relay.finish()
        terminal.take_back(self._fds.terminal)
        self._exit_with(init_status if status is None else status)

    def _serve(self) -> tuple[int | None, bool]:
        """Return the command's last status, or None if the init has ended before it, and whether the init remains."""
        while True:
            ready = self._wait()
            for received in signalfd.read_all(self._fds.signals):
                if received.is_sent and received.sender != os.getpid():
                    self._pass_on(received.number, is_from_kernel=received.is_from_kernel)
            if self._fds.reports not in ready:
                continue
            if not (report := os.read(self._fds.reports, REPORT.size)):
                return None, False
            status, init_stays = REPORT.unpack(report)
            if os.WIFSTOPPED(status):
                self._on_stop(os.WSTOPSIG(status))
            elif not os.WIFCONTINUED(status):
                return status, init_stays

    def _wait(self) -> dict[int, int]:
        poll = select.poll()
        for fd in (self._fds.signals, self._fds.reports):
            poll.register(fd, select.POLLIN)
        return dict(poll.poll()) if self._relay is None else self._relay.wait(poll)

    def _pass_on(self, number: int, *, is_from_kernel: bool = False) -> None:
        if number == signal.SIGWINCH and self._relay is not None:
            self._relay.copy_size()
            if is_from_kernel and self._relay.has_input:
                return  # the sandbox's own terminal sends it
        is_for_group = self._arrangement != SHARED_GROUP and (is_from_kernel or number in _JOB_SIGNALS)
        gets_terminal = number == signal.SIGCONT and self._has_commands_terminal()
        with suppress(BrokenPipeError):
            os.write(self._fds.requests, REQUEST.pack(number, is_for_group, gets_terminal))

    def _has_commands_terminal(self) -> bool:
        return self._arrangement == OWN_GROUP and terminal.is_foreground(self._fds.terminal)

    def _on_stop(self, number: int) -> None:
        if number in _WANTS_TERMINAL and self._has_commands_terminal():  # `fg` sends a running job no signal
            self._pass_on(signal.SIGCONT)
            return
        if self._relay is not None:
            self._relay.finish()
        # The command may be continued or killed by its own pid. The init's report then continues this process.
        fcntl.fcntl(self._fds.reports, fcntl.F_SETOWN, os.getpid())
        fcntl.fcntl(self._fds.reports, fcntl.F_SETSIG, signal.SIGCONT)
        fcntl.fcntl(self._fds.reports, fcntl.F_SETFL, os.O_ASYNC)
        poll = select.poll()
        poll.register(self._fds.reports, select.POLLIN)
        if not poll.poll(0):
            self._raise(number)
            if number == signal.SIGTSTP and signal.SIGCONT not in signal.sigpending():
                self._pass_on(signal.SIGCONT)  # the kernel stops no orphaned group, since no shell would continue it
        fcntl.fcntl(self._fds.reports, fcntl.F_SETFL, 0)

    def _raise(self, number: int) -> None:
        """Take a signal's default action. If a relayed key has caused it, the caller's group gets it too."""
        if number not in (signal.SIGKILL, signal.SIGSTOP):
            signal.signal(number, signal.SIG_DFL)
        was_typed = self._relay is not None and number in _KEYS and self._relay.was_typed(_KEYS[number])
        os.kill(0 if was_typed else os.getpid(), number)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [number])
        signal.pthread_sigmask(signal.SIG_BLOCK, [number])

    def _exit_with(self, status: int) -> NoReturn:
        if os.WIFSIGNALED(status):
            libc.call("prctl", _PR_SET_DUMPABLE, 0, 0, 0, 0)  # a second core file would replace the command's
            self._raise(os.WTERMSIG(status))
        os._exit(os.WEXITSTATUS(status) if os.WIFEXITED(status) else 128 + os.WTERMSIG(status))
