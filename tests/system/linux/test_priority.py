"""A process's share of processor time."""

import ctypes
import os
import struct
import subprocess

import pytest

from appswitch.linux.arch import MACHINE
from appswitch.linux.libc import syscall
from appswitch.linux.process import priority
from support import modes
from support.switch import Switch

SCHED_GETATTR = {"x86_64": 315, "aarch64": 275}


def at_a_time(pid: int) -> int:
    """Nanoseconds that a process may run at a time (sched_getattr(2)); 0 before Linux 6.12."""
    attributes = ctypes.create_string_buffer(48)
    syscall(SCHED_GETATTR[MACHINE], pid, attributes, len(attributes), 0)
    return int(struct.unpack_from("=Q", attributes, 24)[0])


def may_raise_priority() -> bool:
    """Return whether nice(1) can do it. Root cannot in a container without CAP_SYS_NICE."""
    step = -10 - os.getpriority(os.PRIO_PROCESS, 0)
    return subprocess.run(["nice", f"-n{step}", "nice"], capture_output=True).stdout == b"-10\n"


def test_root_has_a_larger_share_and_others_are_not_refused() -> None:
    read, write = os.pipe()
    before = os.getpriority(os.PRIO_PROCESS, 0)
    child = os.fork()
    if child == 0:
        try:
            priority.raise_priority()
            own = os.getsid(0) == os.getpid()
            os.write(write, f"{own} {os.getpriority(os.PRIO_PROCESS, 0)}".encode())
        finally:
            os._exit(0)
    os.close(write)
    with open(read) as file:
        own, now = file.read().split()
    assert os.waitpid(child, 0)[1] == 0
    assert own == "True"
    assert int(now) < before if may_raise_priority() else int(now) == before


@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)
def test_workers_have_a_raised_priority(switch: Switch) -> None:
    """Beside programs that never sleep, who waits for a worker would wait for their turns, too."""
    [worker] = [row["pid"] for row in switch.cli("status", "-o", "json")["processes"] if row["role"] == "worker-0"]
    assert os.getsid(worker) == worker
    assert os.getpriority(os.PRIO_PROCESS, worker) == (-10 if may_raise_priority() else 0)
    assert at_a_time(worker) in (0, 10_000_000)
    assert at_a_time(worker) > at_a_time(os.getpid()) or not at_a_time(os.getpid())
