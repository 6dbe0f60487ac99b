"""Probes which of the system calls for inspecting another process this system forbids.

The switch needs them to serve programs. A container's seccomp profile, Yama (ptrace(2)) or another security module can
forbid them.
"""

import ctypes
import os
import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux import libc
from appswitch.linux.arch import NR
from appswitch.linux.isolation import namespace
from appswitch.linux.process import forked, pidfd
from appswitch.linux.syscalls import ptrace

_KCMP_FILE = 0
_OK = "works"
_IOVEC = struct.Struct("@PN")


class _TestProgram(NamedTuple):
    """A child process that stands in for a program. Its sibling also has the descriptor `shared_fd`."""

    pid: int
    shared_fd: int
    has_started: bool


def refused() -> list[str]:
    """Return the names of the calls that a process may not use on its sibling, as a worker does on a program.

    The list is empty if no program can start for lack of user namespaces. The caller forks, so must be single-threaded.
    """
    shared_buffer = ctypes.create_string_buffer(8)  # it has the same address in both children

    def try_calls(program: _TestProgram) -> Iterator[str]:
        if not program.has_started:
            return
        for name, probe in _probes(program.pid, program.shared_fd, ctypes.addressof(shared_buffer)).items():
            yield f"{name} "  # report the name first: a seccomp profile may kill us
            with suppress(OSError):
                probe()
                yield _OK
            yield "\n"

    return [line.strip() for line in _run_as_sibling(try_calls).splitlines() if not line.endswith(_OK)]


def ptrace_refusal() -> str:
    """Return why a process cannot trace its sibling, as a tracer does its program, or "" if it can."""

    def try_seize(program: _TestProgram) -> Iterator[str]:
        try:
            ptrace.request(ptrace.SEIZE, program.pid)
            yield _OK
        except OSError as error:
            yield str(error.strerror)

    output = _run_as_sibling(try_seize)
    return "" if output == _OK else output or "a process that tries it is killed"


def _run_as_sibling(inspect: Callable[[_TestProgram], Iterator[str]]) -> str:
    """Fork a test program, and a sibling that runs `inspect` on it. Return all that this yields, even if it dies."""
    exit_read, exit_write = os.pipe()
    ready_read, ready_write = os.pipe()
    result_read, result_write = os.pipe()

    def act_as_program() -> None:
        os.close(exit_write)
        if os.geteuid() != 0:
            try:
                namespace.enter(user=True)  # like the programs of an ordinary user
            except OSError:
                return  # the sibling sees that it has not started
        os.write(ready_write, b"+")
        os.read(exit_read, 1)  # returns when the sibling has exited

    def act_as_sibling() -> None:
        os.close(ready_write)
        for text in inspect(_TestProgram(program, exit_read, has_started=bool(os.read(ready_read, 1)))):
            os.write(result_write, text.encode())

    program = _fork(act_as_program)
    sibling = _fork(act_as_sibling)
    for fd in (exit_read, exit_write, ready_read, ready_write, result_write):
        os.close(fd)
    with open(result_read) as pipe:
        output = pipe.read()
    for pid in (sibling, program):
        with suppress(ChildProcessError):  # if the caller ignores SIGCHLD, it is already reaped
            os.waitpid(pid, 0)
    return output


def _fork(work: Callable[[], None]) -> int:
    pid = os.fork()
    if pid == 0:
        forked.run_and_exit("the probe of access to other processes", work)
    return pid


def _probes(pid: int, shared_fd: int, address: int) -> dict[str, Callable[[], object]]:
    """Return a test for each call, by name. Both processes have the descriptor `shared_fd` and memory at `address`."""
    one_byte = _IOVEC.pack(address, 1)
    return {
        "pidfd_open": lambda: pidfd.open_thread(pid),
        "pidfd_getfd": lambda: os.close(pidfd.copy_descriptor(pidfd.open_thread(pid), shared_fd)),
        "kcmp": lambda: libc.syscall(NR.kcmp, os.getpid(), pid, _KCMP_FILE, shared_fd, shared_fd),
        "process_vm_readv": lambda: libc.syscall(NR.process_vm_readv, pid, one_byte, 1, one_byte, 1, 0),
        "process_vm_writev": lambda: libc.syscall(NR.process_vm_writev, pid, one_byte, 1, one_byte, 1, 0),
    }
