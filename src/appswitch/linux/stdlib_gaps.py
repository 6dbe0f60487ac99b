"""Adds the standard library names that are missing from a Python built for old kernels, such as conda's or uv's.

Every command loads this module under such a Python, so it imports neither `ctypes` nor `signal`.
"""

import _signal  # type: ignore[import-not-found]  # code that must start quickly uses it in place of `signal`
import fcntl
import os
import sys

lazy from appswitch.linux import arch, libc

_MFD_CLOEXEC = 1


def _syscall(name: str, *arguments: int | bytes | None) -> int:

    return libc.syscall(arch.NUMBERS[name], *arguments)


def _pidfd_open(pid: int, flags: int = 0) -> int:
    return _syscall("pidfd_open", pid, flags)


def _pidfd_send_signal(pidfd: int, number: int, siginfo: None = None, flags: int = 0) -> None:
    _syscall("pidfd_send_signal", pidfd, number, siginfo, flags)


def _memfd_create(name: str, flags: int = _MFD_CLOEXEC) -> int:
    return _syscall("memfd_create", os.fsencode(name), flags)


NAMES: dict[object, dict[str, object]] = {
    os: {
        "pidfd_open": _pidfd_open,
        "P_PIDFD": 3,
        "memfd_create": _memfd_create,
        "MFD_CLOEXEC": _MFD_CLOEXEC,
        "MFD_ALLOW_SEALING": 2,
    },
    _signal: {"pidfd_send_signal": _pidfd_send_signal},
    fcntl: {
        "F_ADD_SEALS": 1033,
        "F_GET_SEALS": 1034,
        "F_SEAL_SEAL": 1,
        "F_SEAL_SHRINK": 2,
        "F_SEAL_GROW": 4,
        "F_SEAL_WRITE": 8,
        "F_OFD_GETLK": 36,
        "F_OFD_SETLK": 37,
    },
}


def fill() -> None:
    for module, names in NAMES.items():
        for name, value in names.items():
            vars(module).setdefault(name, value)
    if (signal := sys.modules.get("signal")) is not None:  # otherwise it copies the name when it is imported
        vars(signal).setdefault("pidfd_send_signal", _pidfd_send_signal)
