"""Probes which of the system calls for inspecting another process this system forbids.

The switch needs them to serve programs. A container's seccomp profile, Yama (ptrace(2)) or another security module can
forbid them.
"""

from __future__ import annotations

import ctypes
import os
import struct
from collections.abc import Callable
from contextlib import suppress

from appswitch.linux import libc, namespace, pidfd, ptrace
from appswitch.linux.arch import NR

_KCMP_FILE = 0
_OK = b"+"
_IOVEC = struct.Struct("@PN")


def refused() -> list[str]:
    """Return the names of the calls that a process may not use on its sibling, as a worker does on a program.

    The list is empty if no program can start for lack of user namespaces. The caller forks, so must be single-threaded.
    """
    shared_buffer = ctypes.create_string_buffer(8)  # it has the same address in both children
    exit_read, exit_write = os.pipe()
    ready_read, ready_write = os.pipe()
    result_read, result_write = os.pipe()

    def act_as_program() -> None:
        os.close(exit_write)
        if os.geteuid() != 0:
            namespace.enter(user=True)  # like the programs of an ordinary user
        os.write(ready_write, _OK)
        os.read(exit_read, 1)

    def act_as_worker() -> None:
        os.close(ready_write)
        if os.read(ready_read, 1) != _OK:
            return  # the other child failed or was killed
        for name, probe in _probes(program, exit_read, ctypes.addressof(shared_buffer)).items():
            os.write(result_write, f"{name} ".encode())  # write the name first: a seccomp profile may kill us
            with suppress(OSError):
                probe()
                os.write(result_write, b"works")
            os.write(result_write, b"\n")

    program = _fork(act_as_program)
    worker = _fork(act_as_worker)
    for fd in (exit_write, ready_write, result_write):
        os.close(fd)
    with open(result_read) as pipe:
        output = pipe.read()
    for fd in (exit_read, ready_read):
        os.close(fd)
    for pid in (program, worker):
        with suppress(ChildProcessError):  # if the caller ignores SIGCHLD, it is already reaped
            os.waitpid(pid, 0)
    return [line.strip() for line in output.splitlines() if not line.endswith("works")]


def ptrace_refusal() -> str:
    """Return why a process cannot trace its sibling, as a tracer does its program, or "" if it can."""
    exit_read, exit_write = os.pipe()
    ready_read, ready_write = os.pipe()
    result_read, result_write = os.pipe()

    def act_as_program() -> None:
        os.close(exit_write)
        os.close(result_write)
        if os.geteuid() != 0:
            namespace.enter(user=True)
        os.write(ready_write, _OK)
        os.read(exit_read, 1)

    def act_as_tracer() -> None:
        os.close(ready_write)
        os.read(ready_read, 1)
        try:
            ptrace.request(ptrace.SEIZE, program)
            os.write(result_write, _OK)
        except OSError as error:
            os.write(result_write, str(error.strerror).encode())

    program = _fork(act_as_program)
    tracer = _fork(act_as_tracer)
    for fd in (ready_write, result_write):
        os.close(fd)
    output = os.read(result_read, 256)
    for fd in (exit_read, exit_write, ready_read, result_read):
        os.close(fd)
    for pid in (tracer, program):
        with suppress(ChildProcessError):
            os.waitpid(pid, 0)
    return "" if output == _OK else output.decode() or "whoever tries it is killed"


def _fork(work: Callable[[], None]) -> int:
    """Run `work` in a child process, and return the child's pid."""
    pid = os.fork()
    if pid == 0:
        try:
            work()
        finally:
            os._exit(0)
    return pid


def _probes(pid: int, shared_fd: int, address: int) -> dict[str, Callable[[], object]]:
    """Return a test for each call, by name. Both processes have the descriptor `shared_fd` and memory at `address`."""

    def memory(call: int) -> Callable[[], object]:
        return lambda: libc.syscall(call, pid, _IOVEC.pack(address, 1), 1, _IOVEC.pack(address, 1), 1, 0)

    def copy() -> None:
        handle = pidfd.open_thread(pid)
        os.close(pidfd.copy_descriptor(handle, shared_fd))

    return {
        "pidfd_open": lambda: pidfd.open_thread(pid),
        "pidfd_getfd": copy,
        "kcmp": lambda: libc.syscall(NR.kcmp, os.getpid(), pid, _KCMP_FILE, shared_fd, shared_fd),
        "process_vm_readv": memory(NR.process_vm_readv),
        "process_vm_writev": memory(NR.process_vm_writev),
    }
