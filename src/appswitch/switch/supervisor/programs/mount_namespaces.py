"""Runs a function in the mount namespaces of programs. It blocks, so the supervisor uses it in a forked process."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress

from appswitch.linux import libc
from appswitch.linux.isolation import namespace
from appswitch.linux.isolation.program_cgroup import namespace_of
from appswitch.linux.process import procfs
from appswitch.switch.registry import ProgramEntry

log = logging.getLogger("appswitch.supervisor")

_CLONE_NEWNS = 0x00020000
_CLONE_NEWUSER = 0x10000000


def run_in_each(entries: Iterable[ProgramEntry], work: Callable[[ProgramEntry], None]) -> None:
    """Call `work` in each mount namespace of these programs, one by one. The sockets `diags.queries` must be open."""
    for pid, entry in _namespaces(_by_network(entries)):
        child = os.fork()  # a process cannot leave a user namespace that it has entered
        if child == 0:
            try:
                _enter(pid)
                work(entry)
            except OSError as error:
                log.info("the mounts of process %d cannot follow the host's files: %s", pid, error)
            finally:
                os._exit(0)
        os.waitpid(child, 0)


def _by_network(entries: Iterable[ProgramEntry]) -> dict[int, ProgramEntry]:
    """Return the programs by the inode of their network namespace, which all processes of a program share."""
    programs = {}
    for entry in entries:
        with suppress(OSError):  # it has exited
            # One that is not attached is still starting, but may already have its mounts.
            inode = namespace.of_socket(entry.diags.queries) if entry.attached else namespace_of(entry.pid)
            programs[inode] = entry
    for invalid in (0, _inode("self", "net")):  # unknown, or the host's own
        programs.pop(invalid, None)
    return programs


def _namespaces(programs: dict[int, ProgramEntry]) -> Iterator[tuple[int, ProgramEntry]]:
    """Yield one process for each mount namespace of these programs, with its program."""
    seen = {_inode("self", "mnt")}
    for pid in procfs.processes():
        try:
            program, mounts = programs.get(namespace_of(pid)), _inode(pid, "mnt")
        except OSError:
            continue  # it has exited, or belongs to another user
        if program is not None and mounts not in seen:
            seen.add(mounts)
            yield pid, program


def _inode(pid: int | str, kind: str) -> int:
    return os.stat(f"/proc/{pid}/ns/{kind}").st_ino


def _enter(pid: int) -> None:
    """Enter the mount namespace of a process. Users other than root must enter its user namespace, too."""
    enter_user = os.geteuid() != 0 and _inode(pid, "user") != _inode("self", "user")
    with libc.closing_fd(os.pidfd_open(pid)) as pidfd:
        libc.call("setns", pidfd, _CLONE_NEWNS | (_CLONE_NEWUSER if enter_user else 0))
