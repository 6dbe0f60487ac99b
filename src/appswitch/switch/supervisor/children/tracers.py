"""Starts the *tracer* of each program of `--generator ptrace`: a process that passes its system calls to a worker.

A tracer names the threads whose memory and descriptors a worker touches, so no client may supply one, or its socket.
Tracers are not restarted, and outlive the supervisor, because the keeper process holds their sockets' other ends.
"""

import logging
import os
import select
import socket
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial

from appswitch.control.errors import SwitchError
from appswitch.linux.isolation import program_cgroup
from appswitch.linux.process import capabilities, own_arguments, priority
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.trap.options import KERNEL
from appswitch.trap.tracer import PROCESS_NAME, process

log = logging.getLogger("appswitch.supervisor")

_SEIZED = b"+"  # a tracer's report that it has attached (PTRACE_SEIZE); any other report is an error message
_MAX_REMEMBERED = 16


class Tracers:
    """`on_started` is called with a program's number, and with the reason if it cannot be traced."""

    def __init__(self, context: SupervisorContext, on_started: Callable[[int, str | None], None]) -> None:
        self._loop, self._forks, self._log_path = context.loop, context.forks, context.run_dir.log
        self._registry, self._on_started = context.registry, on_started
        #: The last programs that were killed with their tracer.
        self.killed: deque[str] = deque(maxlen=_MAX_REMEMBERED)

    def start(self, entry: ProgramEntry) -> dict[str, list[int]]:
        """Start a tracer. Return its socket, and an eventfd that it sets on a clean exit. Raises SwitchError."""
        self._check_not_nested(entry)
        try:
            with ExitStack() as on_failure, ExitStack() as always:
                ours, theirs, read, write = open_channels(on_failure, always)
                done = os.eventfd(0)
                on_failure.callback(os.close, done)
                body = partial(_trace, entry.pid, entry.identity.uid, theirs, write, done, self._log_path)
                self._forks.spawn(PROCESS_NAME, body, [theirs, write, done])
                on_failure.pop_all()
        except OSError as error:
            raise SwitchError(start_failure(error)) from None
        self._loop.watch(read, select.EPOLLIN, partial(self._on_report, entry.number, read))
        return {"listener": [ours], "tracer_done": [done]}

    def _check_not_nested(self, entry: ProgramEntry) -> None:
        """Refuse a program that is already under AppSwitch, because a tracer could give it another identity.

        A user's program cannot leave its user namespace or cgroup. Root's are not confined against their will.
        """
        uid = entry.identity.uid
        others = [
            other.diags.queries
            for other in self._registry.attached()
            if other.identity.uid == uid and not other.container and other.options.generator != KERNEL
        ]
        try:
            nested = uid != 0 and (program_cgroup.of_group(entry.pid) or capabilities.is_inside(entry.pid, others))
        except OSError as error:
            raise SwitchError(_refusal(str(error.strerror))) from None
        if nested:
            raise SwitchError("this process is already under AppSwitch: start the program from outside")

    def _on_report(self, number: int, read: int, _events: int) -> None:
        refusal = read_report(read)
        self._loop.close_later([read])
        self._on_started(number, refusal)

    def on_program_exit(self, entry: ProgramEntry) -> None:
        """Report an exited program if it was killed because its tracer died."""
        poll = select.poll()
        for done in entry.fds.get("tracer_done", ()):
            poll.register(done, select.POLLIN)
            if not poll.poll(0):
                self.killed.append(entry.identity.label)
                log.error(
                    "the tracer of program %d (%s, pid %d) has died, so the kernel killed the program: restart it",
                    entry.number, entry.identity.label, entry.pid,
                )  # fmt: skip


def _refusal(reason: str) -> str:
    return (
        f"the switch cannot trace the program ({reason}): run it without a debugger or strace, and have a container "
        "around the switch allow ptrace(2)"
    )


def start_failure(error: OSError) -> str:
    return f"the switch cannot start a tracer ({error.strerror}): raise its limits of processes and open files"


def open_channels(on_failure: ExitStack, always: ExitStack) -> tuple[int, int, int, int]:
    """Return our end of a link, the tracer's, and both ends of a pipe for its report. `always` closes the tracer's."""
    ours, theirs = (end.detach() for end in socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET))
    on_failure.callback(os.close, ours)
    always.callback(os.close, theirs)
    read, write = os.pipe()
    on_failure.callback(os.close, read)
    always.callback(os.close, write)
    return ours, theirs, read, write


def read_report(pipe: int) -> str | None:
    """Return why a tracer has not attached, or None if it has."""
    report = os.read(pipe, 256)
    return None if report == _SEIZED else _refusal(report.decode() or "its tracer has died")


@contextmanager
def tracer_process(pid: int, uid: int, log_path: str) -> Iterator[None]:
    """Set up this process as the tracer of a user's program. After an exception, standard error leads to the log."""
    try:
        _prepare_process(pid, uid)
        yield
    except Exception:
        os.dup2(os.open(log_path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW, 0o600), 2)
        raise


def _prepare_process(pid: int, uid: int) -> None:
    own_arguments.replace(f"{PROCESS_NAME} {pid}")
    os.chdir("/")
    with open(os.devnull, "r+b") as devnull:  # a reader of the output of `up --foreground` must get EOF
        for number in range(3):
            os.dup2(devnull.fileno(), number)
    if uid == os.geteuid():
        priority.raise_priority()
    else:  # otherwise a user could run any number of processes at a high priority
        priority.reset_priority()


def attach_and_run(attach: Callable[[], None], run: Callable[[], None], report: int) -> None:
    """Attach to the program, write the outcome to the pipe `report`, and serve the program if that has worked."""
    try:
        attach()
    except OSError as error:
        os.write(report, str(error.strerror).encode())
        return
    with suppress(BrokenPipeError):  # the supervisor has died
        os.write(report, _SEIZED)
    os.close(report)
    run()


def _trace(pid: int, uid: int, link: int, report: int, done: int, log_path: str) -> None:
    """Run a tracer. `link` leads to the worker, `report` is a pipe for the start's outcome, and `done` the eventfd."""
    with tracer_process(pid, uid, log_path), socket.socket(fileno=link) as sock:
        tracer = process.Tracer(sock)
        attach_and_run(partial(process.seize, pid, uid), tracer.run, report)
        os.eventfd_write(done, 1)
