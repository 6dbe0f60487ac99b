"""By which calls one process sees into another, and which of them this system refuses.

Containers' seccomp profiles do so, Yama (ptrace(2)), and other security modules.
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
_THERE = b"+"
_VECTOR = struct.Struct("@PN")


def refused() -> list[str]:
    """The names of the refused calls, tried by a process on one that it has not started: as a worker on a program.

    None where there can be no such program, for want of user namespaces. Both are children of this process, which must
    have one thread only.
    """
    word = ctypes.create_string_buffer(8)  # at the same address in both
    end, hold = os.pipe()
    there, arrive = os.pipe()
    read, write = os.pipe()

    def be_program() -> None:
        os.close(hold)
        if os.geteuid() != 0:
            namespace.enter(user=True)  # as an ordinary user's programs are
        os.write(arrive, _THERE)
        os.read(end, 1)

    def be_worker() -> None:
        os.close(arrive)
        if os.read(there, 1) != _THERE:
            return  # it cannot be, or was ended for what it tried
        for name, trial in _trials(program, end, ctypes.addressof(word)).items():
            os.write(write, f"{name} ".encode())  # first: a profile may end who tries
            with suppress(OSError):
                trial()
                os.write(write, b"works")
            os.write(write, b"\n")

    program = _start(be_program)
    worker = _start(be_worker)
    for fd in (hold, arrive, write):
        os.close(fd)
    with open(read) as pipe:
        said = pipe.read()
    for fd in (end, there):
        os.close(fd)
    for pid in (program, worker):
        with suppress(ChildProcessError):  # the caller ignores SIGCHLD: it is gone by itself
            os.waitpid(pid, 0)
    return [line.strip() for line in said.splitlines() if not line.endswith("works")]


def ptrace_refusal() -> str:
    """Why a process cannot trace one that it has not started, as a tracer does its program; empty if it can."""
    end, hold = os.pipe()
    there, arrive = os.pipe()
    read, write = os.pipe()

    def be_program() -> None:
        os.close(hold)
        os.close(write)
        if os.geteuid() != 0:
            namespace.enter(user=True)
        os.write(arrive, _THERE)
        os.read(end, 1)

    def be_tracer() -> None:
        os.close(arrive)
        os.read(there, 1)
        try:
            ptrace.request(ptrace.SEIZE, program)
            os.write(write, _THERE)
        except OSError as error:
            os.write(write, str(error.strerror).encode())

    program = _start(be_program)
    tracer = _start(be_tracer)
    for fd in (arrive, write):
        os.close(fd)
    said = os.read(read, 256)
    for fd in (end, hold, there, read):
        os.close(fd)
    for pid in (tracer, program):
        with suppress(ChildProcessError):
            os.waitpid(pid, 0)
    return "" if said == _THERE else said.decode() or "whoever tries it is killed"


def _start(work: Callable[[], None]) -> int:
    pid = os.fork()
    if pid == 0:
        try:
            work()
        finally:
            os._exit(0)
    return pid


def _trials(pid: int, number: int, address: int) -> dict[str, Callable[[], object]]:
    """By names. `number`: of a file that both have; `address`: of memory."""

    def memory(call: int) -> Callable[[], object]:
        return lambda: libc.syscall(call, pid, _VECTOR.pack(address, 1), 1, _VECTOR.pack(address, 1), 1, 0)

    def copy() -> None:
        handle = pidfd.open_thread(pid)
        os.close(pidfd.copy_descriptor(handle, number))

    return {
        "pidfd_open": lambda: pidfd.open_thread(pid),
        "pidfd_getfd": copy,
        "kcmp": lambda: libc.syscall(NR.kcmp, os.getpid(), pid, _KCMP_FILE, number, number),
        "process_vm_readv": memory(NR.process_vm_readv),
        "process_vm_writev": memory(NR.process_vm_writev),
    }
