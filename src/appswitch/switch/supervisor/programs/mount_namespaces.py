"""Runs a function in the mount namespaces of programs. It blocks, so the supervisor uses it in a forked process.

A program decides what each path means in a namespace of its own making, and can make a lookup hang. So each namespace
gets a child process with the rights of its creator and a timeout, which has no descriptor but a socket for its errors.
"""

import fcntl
import logging
import os
import signal
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from typing import NamedTuple

from appswitch.linux import libc
from appswitch.linux.isolation import namespace, untrusted
from appswitch.linux.isolation.program_cgroup import namespace_of
from appswitch.linux.process import capabilities, child, credentials, procfs
from appswitch.linux.process.credentials import Credentials
from appswitch.switch.registry import ProgramEntry

log = logging.getLogger("appswitch.supervisor")

#: Seconds that the work in one namespace may take.
TIMEOUT = 10.0
_MAX_ERRORS_SIZE = 4096

Work = Callable[[ProgramEntry], Iterable[str]]
"""Does the work for a program, and returns a message for each part that has failed. It must follow no link."""


class _Target(NamedTuple):
    """The descriptor of a mount namespace, and the credentials for the work in it, unless those are our own."""

    mounts: int
    account: Credentials | None


def run_in_each(entries: Iterable[ProgramEntry], work: Work, failure: str) -> None:
    """Call `work` in each mount namespace of these programs, one by one, and log `failure` with any errors.

    The oldest process's comes first, because others descend from it. The sockets `diags.queries` must be open.
    """
    programs = _by_network(entries)
    seen = {os.stat("/proc/self/ns/mnt").st_ino}
    members = (pid for pid in procfs.processes() if namespace_of(pid) in programs)
    for pid in sorted(members, key=_start_time):
        if (entry := programs.get(namespace_of(pid))) is None:
            continue
        with ExitStack() as stack:
            try:
                target = _open_target(stack, pid, entry, seen)
            except FileNotFoundError, ProcessLookupError, PermissionError:
                continue  # it has exited, or belongs to another user
            if target is None:
                continue
            seen.add(os.fstat(target.mounts).st_ino)
            if errors := _run_in(target, entry, work):
                log.warning("%s: %s in process %d: %r", entry.identity.label, failure, pid, errors)


def acting_user(creators: Sequence[int], uid: int, *, is_made_by_root: bool) -> int | None:
    """Return the user as whom root's switch works in a mount namespace of a program of `uid`, or None to leave it.

    `creators` are the users who have created the user namespaces around it, outermost first. `is_made_by_root` says
    that root has made the program's first namespaces.
    """
    if is_made_by_root:
        return next((creator for creator in creators if creator != 0), 0)
    return uid if uid in creators else None


def _by_network(entries: Iterable[ProgramEntry]) -> dict[int, ProgramEntry]:
    """Return the programs by the inode of their network namespace, which all processes of a program share."""
    programs = {}
    for entry in entries:
        with suppress(OSError):  # it has exited
            # One that is not attached is still starting, but may already have its mounts.
            inode = namespace.of_socket(entry.diags.queries) if entry.attached else namespace_of(entry.pid)
            programs[inode] = entry
    for invalid in (0, procfs.network_namespace(os.getpid())):  # unknown, or the host's own
        programs.pop(invalid, None)
    return programs


def _start_time(pid: int) -> int:
    with suppress(OSError):  # it has exited
        return procfs.stat_numbers(pid, procfs.STAT_START_TIME)[0]
    return 0


def _open_target(stack: ExitStack, pid: int, entry: ProgramEntry, seen: set[int]) -> _Target | None:
    """Open a process's mount namespace, unless it is among those `seen`, or is not the program's. Raises OSError."""
    process = stack.enter_context(libc.closing_fd(os.open(f"/proc/{pid}", os.O_PATH)))
    mounts = stack.enter_context(libc.closing_fd(os.open("ns/mnt", os.O_RDONLY, dir_fd=process)))
    if os.fstat(mounts).st_ino in seen:
        return None
    if os.geteuid() != 0:
        return _Target(mounts, None)
    creators = capabilities.creators(fcntl.ioctl(mounts, capabilities.NS_GET_USERNS))
    uid = acting_user(creators, entry.identity.uid, is_made_by_root=entry.is_made_by_root)
    if uid is None:
        return None
    if uid == 0:
        return _Target(mounts, None)
    account = credentials.of_thread(pid)._replace(uid=uid)
    # The groups must not be those of a process that has reused the pid, or of root's nsenter(1).
    if uid not in capabilities.creators(os.open("ns/user", os.O_RDONLY, dir_fd=process)):
        return None
    return _Target(mounts, account)


def _run_in(target: _Target, entry: ProgramEntry, work: Work) -> str:
    """Do the work in a child process, and return its errors, or "". Raises OSError if there can be no child."""
    try:
        result = child.run("the work", partial(_work_inside, target, entry, work), TIMEOUT, keep=[target.mounts])
    except TimeoutError:
        return f"its files did not answer within {TIMEOUT:g} seconds"
    except child.ChildFailed as failure:
        return failure.description or "the switch's process there was killed"
    return result.data.decode(errors="replace")


def _work_inside(target: _Target, entry: ProgramEntry, work: Work) -> child.ChildResult:
    errors: list[str] = []
    try:
        logging.disable()  # the handler would open the log by its path
        untrusted.enter_mounts(target.mounts, target.account)
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.setitimer(signal.ITIMER_REAL, 2 * TIMEOUT)  # in case the parent dies
        errors += work(entry)
    except Exception as error:
        errors.append(f"{type(error).__name__}: {error}")
    return child.ChildResult("; ".join(errors).encode(errors="replace")[:_MAX_ERRORS_SIZE])
