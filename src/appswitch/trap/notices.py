"""Shows a sentence to a program's user at once: through the runner of `appswitch app`, or on the program's stderr.

The worker never holds that stderr, whose file system may hang. A short-lived process of the program's user writes it.
"""

import gc
import logging
import os
import select
import signal
import time
from collections import Counter
from contextlib import suppress
from functools import partial

from appswitch.control.channel import notices
from appswitch.linux import libc
from appswitch.linux.isolation import namespace, program_cgroup, untrusted
from appswitch.linux.process import credentials, forked, pidfd, procfs, sandbox_parents
from appswitch.model.apps import app_tags
from appswitch.model.serving.wait_budget import WaitBudget
from appswitch.table.store import Table
from appswitch.trap.events import Events
from appswitch.trap.program import TrappedProgram

log = logging.getLogger("appswitch.worker")

#: How many writers of one user may be unfinished. That user's further notices are dropped.
MAX_WRITERS = 8
#: Seconds after which a writer gives up, as on a full pipe or a stopped terminal.
_WRITE_TIMEOUT = 10
#: Seconds for which the worker waits for a writer that is not blocked, as on a busy machine.
_MAX_BUSY_WAIT = 1.0
_POLL_INTERVAL_MS = 5
_NAME = "appswitch-note"
_PR_SET_NAME = 15
_STDERR = 2


class Notices:
    """Sends the notices of one worker's programs."""

    def __init__(self, table: Table, events: Events) -> None:
        self._table, self._events = table, events
        #: The number of unfinished writers, and the limit on waiting for them, by user.
        self._writers = Counter[int]()
        self._budgets: dict[int, WaitBudget] = {}

    def send(self, program: TrappedProgram, text: str) -> None:
        """Deliver the sentence if that is possible."""
        identity, tags = program.identity, dict(program.identity.tags)
        log.debug("%s: %s", identity.label, text)
        if (record := self._table.program(program.number)) is None:
            return
        if app_tags.MANAGED in tags and app_tags.FILE in tags:
            run_dir = os.path.dirname(self._table.directory)
            with suppress(OSError):  # the runner was killed
                notices.send(run_dir, identity.uid, tags[app_tags.FILE], record["pid"], text)
                return
        if self._writers[identity.uid] < MAX_WRITERS:
            with suppress(OSError):
                self._start_writer(program, sandbox_parents.command_of(record["pid"]), f"appswitch: {text}\n")

    def send_once(self, program: TrappedProgram, text: str) -> None:
        """Log the sentence as a warning and deliver it, unless the program has had it from this worker."""
        if text not in program.sent_notices:
            program.sent_notices.add(text)
            log.warning("%s (program %d): %s", program.identity.label, program.number, text)
            self.send(program, text)

    def _start_writer(self, program: TrappedProgram, pid: int, line: str) -> None:
        """Have a line written to the stderr of the program's first process. Raises OSError."""
        uid = program.identity.uid
        with libc.closing_fd(os.pidfd_open(pid)) as process:  # the copy fails if another process has reused the pid
            if program_cgroup.namespace_of(pid) != namespace.of_socket(program.diag.fileno()):
                return  # that process has exited
            user = credentials.of_thread(pid)._replace(uid=uid)
            if not (child := os.fork()):
                forked.run_and_exit(_NAME, partial(_write, process, user, line))
        writer = os.pidfd_open(child)
        self._writers[uid] += 1

        def reap() -> None:
            stop_watching()
            self._writers[uid] -= 1
            with libc.closing_fd(writer):
                os.waitpid(child, 0)

        stop_watching = self._events.on_readable(writer, reap)
        self._wait_briefly(child, writer, uid)

    def _wait_briefly(self, pid: int, writer: int, uid: int) -> None:
        """Give the writer time to finish, because the program may exit as soon as its call is answered."""
        budget = self._budgets.setdefault(uid, WaitBudget(is_owner=uid == os.geteuid()))
        started_at = time.monotonic()
        has_exited = select.poll()
        has_exited.register(writer, select.POLLIN)
        has_exited.poll(1000 * budget.timeout(started_at))
        budget.charge(time.monotonic() - started_at)
        while procfs.status(pid).get("State", "").startswith("R") and time.monotonic() < started_at + _MAX_BUSY_WAIT:
            has_exited.poll(_POLL_INTERVAL_MS)  # it waits for a processor, not for its file


def _write(process: int, user: credentials.Credentials, line: str) -> None:
    """Write to the stderr of the process with this pidfd. This runs in a forked copy of the worker."""
    gc.disable()  # garbage could close a reused descriptor
    libc.call("prctl", _PR_SET_NAME, _NAME.encode() + b"\0", 0, 0, 0)
    for fd in set(procfs.descriptors("self")) - {0, 1, _STDERR, process}:
        with suppress(OSError):  # the descriptor of the listing itself
            os.close(fd)
    os.setsid()  # so that the terminal of a switch in the foreground cannot stop it
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGALRM, signal.SIGTERM])
    signal.alarm(_WRITE_TIMEOUT)
    with suppress(OSError):
        stderr = pidfd.copy_descriptor(process, _STDERR)
        untrusted.become(user)
        os.write(stderr, line.encode(errors="backslashreplace"))
