"""Creates the PID namespace with its /proc, and forks the init and the command."""

import os
import signal
import stat
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from appswitch.features.sandbox.job import terminal
from appswitch.features.sandbox.job.init import SandboxInit
from appswitch.features.sandbox.job.messages import JobDescriptors
from appswitch.features.sandbox.job.outer import OuterProcess
from appswitch.launch.execution import EXIT_FAILURE
from appswitch.linux import libc
from appswitch.linux.events import signalfd
from appswitch.linux.isolation import landlock, mounts
from appswitch.linux.process import forked, sandbox_parents, subreaper
from appswitch.model.sandbox import job_control
from appswitch.model.sandbox.job_control import OWN_GROUP, OWN_SESSION, SHARED_GROUP, JobFacts
from appswitch.model.sandbox.request import AUTO, KEEP, SHARE_OPTION, SHARE_VARIABLE, SandboxError, SandboxRequest

_PR_SET_PDEATHSIG = 1


class SandboxJob:
    """The processes of one sandbox. `is_part` says that an application's runner has started it, and will stop it."""

    def __init__(self, request: SandboxRequest, argv: Sequence[str], *, is_part: bool) -> None:
        self._has_namespace = not request.shares_processes
        self._keeps = request.leftovers == KEEP or request.shares_processes or (is_part and request.leftovers == AUTO)
        facts = JobFacts(
            is_interactive=_is_interactive(),
            leads_group=os.getpgrp() == os.getpid(),
            has_signal_scope=landlock.is_available(landlock.SIGNALS_ABI),
            outlasts_terminal=self._keeps and not is_part,  # a part's terminal is the runner's, not the user's
        )
        self._arrangement = job_control.arrangement(facts, argv)
        #: Whether the sandbox may open the caller's terminal.
        self.shares_terminal = self._arrangement != OWN_SESSION

    def start(self, home: str) -> None:
        """Return in the process that is to become the command. Call this in the sandbox's root. Raises SandboxError.

        `home` is the lasting home, or "".
        """
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        on_children = signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        try:
            self._start(home)
        except OSError as error:
            raise SandboxError(
                f"the sandbox's processes cannot be started ({error.strerror}): raise the limits of processes, open "
                "files and terminals"
            ) from None
        signal.signal(signal.SIGCHLD, on_children)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def _start(self, home: str) -> None:
        relay = None if self.shares_terminal else terminal.open_relay()
        signals, controlling = signalfd.open_for_all(), terminal.open_controlling()
        takes_terminal = self._arrangement == OWN_GROUP and terminal.is_foreground(controlling)
        (requests, to_init), (reports, to_outer) = os.pipe(), os.pipe()
        if self._has_namespace:
            _unshare_processes()
        if init := os.fork():
            outer = OuterProcess(init, JobDescriptors(to_init, reports, signals, controlling), self._arrangement, relay)
            forked.run_and_exit(sandbox_parents.OUTER, outer.run, failure_code=EXIT_FAILURE)

        self._prepare_init()
        if relay is not None:
            relay.attach()
            takes_terminal = relay.has_input
        if command := os.fork():
            fds = JobDescriptors(requests, to_outer, signals, controlling if self.shares_terminal else -1)
            process = SandboxInit(command, fds, keeps=self._keeps, is_in_callers_group=self.shares_terminal)
            forked.run_and_exit(sandbox_parents.INIT, partial(process.run, home), failure_code=EXIT_FAILURE)

        if self._arrangement != SHARED_GROUP:
            os.setpgid(0, 0)
        if takes_terminal:
            os.tcsetpgrp(0, os.getpid())

    def _prepare_init(self) -> None:
        if self._has_namespace:
            _mount_proc()
        else:
            subreaper.adopt_orphans()
        if not self._keeps:
            libc.call("prctl", _PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        if self._arrangement == OWN_SESSION:
            os.setsid()


def _is_interactive() -> bool:
    with suppress(OSError):
        os.tcgetpgrp(0), os.tcgetpgrp(1)  # these fail for all but the controlling terminal
        return not stat.S_ISFIFO(os.fstat(2).st_mode)
    return False


def _unshare_processes() -> None:
    try:
        os.unshare(os.CLONE_NEWPID)
    except OSError as error:
        raise _refusal(f"can have no process namespace ({error.strerror})", "raise user.max_pid_namespaces") from None


def _mount_proc() -> None:
    try:
        mounts.mount_proc()
    except OSError as error:
        cause = (
            f"cannot mount its own /proc ({os.strerror(error.errno or 0)}), as in a container that covers parts of it"
        )
        raise _refusal(cause, "uncover them (in Docker, `--security-opt systempaths=unconfined`)") from None


def _refusal(cause: str, remedy: str) -> SandboxError:
    return SandboxError(
        f"the sandbox {cause}: {remedy}, or let it see your other processes with {SHARE_OPTION} (for an application, "
        f"{SHARE_VARIABLE}=1)"
    )
