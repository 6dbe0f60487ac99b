"""Calls a function as another user, or with another thread's effective user and groups (credentials(7))."""

import ctypes
import os
import struct
import sys
from collections.abc import Callable
from typing import NamedTuple

from appswitch.linux import libc
from appswitch.linux.arch import MACHINE
from appswitch.linux.process.capabilities import OWN_HEADER
from appswitch.linux.process.threads import call_in_thread

#: The numbers of setgroups, setresgid and setresuid. The C library's wrappers would change all threads.
_SYSCALL_NUMBERS = {"x86_64": (116, 119, 117), "aarch64": (159, 149, 147)}
_PR_SET_PDEATHSIG, _PR_GET_PDEATHSIG, _PR_GET_DUMPABLE, _PR_SET_DUMPABLE = 1, 2, 3, 4
_PR_SET_KEEPCAPS = 8
_UNCHANGED = -1


class Credentials(NamedTuple):
    uid: int
    gid: int
    groups: list[int]


class SocketOwner(NamedTuple):
    """The user and the group that a firewall's rules by owner see. A `gid` of None is this process's."""

    uid: int
    gid: int | None = None


def of_thread(tid: int) -> Credentials:
    """Return a thread's effective credentials, as this process's user namespace sees them. Raises OSError."""
    with open(f"/proc/{tid}/status", "rb") as file:
        fields = {key: value.split() for key, _, value in (line.partition(b":") for line in file)}
    return Credentials(int(fields[b"Uid"][1]), int(fields[b"Gid"][1]), [int(word) for word in fields[b"Groups"]])


def change_keeping_capabilities(credentials: Credentials) -> None:
    """Give this process another user and groups for good, but leave its capabilities in effect. Raises OSError."""
    header = ctypes.create_string_buffer(OWN_HEADER)
    sets = ctypes.create_string_buffer(24)
    libc.call("capget", header, sets)
    libc.call("prctl", _PR_SET_KEEPCAPS, 1, 0, 0, 0)
    if sorted(credentials.groups) != sorted(os.getgroups()):  # a user namespace may forbid even a no-op
        os.setgroups(credentials.groups)
    os.setresgid(credentials.gid, credentials.gid, credentials.gid)
    os.setresuid(credentials.uid, credentials.uid, credentials.uid)
    libc.call("capset", header, sets)


def forbid_tracing() -> None:
    """Keep the other processes of this user from reading this process's memory and descriptors."""
    libc.call("prctl", _PR_SET_DUMPABLE, 0, 0, 0, 0)


def create_as[T](owner: SocketOwner | None, create: Callable[[], T]) -> T:
    """Call `create`, so that its new socket belongs to `owner` if this process may do that. Raises what that raises.

    A firewall's rules by owner match the file system IDs at a socket's creation, and ignore a later fchown().
    """
    if owner is None or (owner.uid == os.geteuid() and owner.gid in (None, os.getegid())):
        return create()
    death_signal, parent = ctypes.create_string_buffer(4), os.getppid()
    libc.call("prctl", _PR_GET_PDEATHSIG, death_signal, 0, 0, 0)
    dumpable = libc.call("prctl", _PR_GET_DUMPABLE, 0, 0, 0, 0)
    previous_gid = libc.call("setfsgid", os.getegid() if owner.gid is None else owner.gid)
    previous_uid = libc.call("setfsuid", owner.uid)
    try:
        return create()
    finally:
        libc.call("setfsuid", previous_uid)
        libc.call("setfsgid", previous_gid)
        if dumpable == 1:  # a change of credentials clears this flag, and the signal for the parent's death
            libc.call("prctl", _PR_SET_DUMPABLE, 1, 0, 0, 0)
        if number := int.from_bytes(death_signal.raw, sys.byteorder):
            libc.call("prctl", _PR_SET_PDEATHSIG, number, 0, 0, 0)
            if os.getppid() != parent:
                os.kill(os.getpid(), number)


def call_as[T](credentials: Credentials, function: Callable[[], T]) -> T:
    """Call `function` in a new thread with these credentials. Needs root. Raises OSError, or what `function` raises.

    The thread keeps its real and saved user ID, so that the other user can neither signal nor trace it.
    """
    setgroups, setresgid, setresuid = _SYSCALL_NUMBERS[MACHINE]

    def run() -> T:
        groups = credentials.groups
        if sorted(groups) != sorted(os.getgroups()):  # a user namespace may forbid even a no-op
            libc.syscall(setgroups, len(groups), struct.pack(f"{len(groups)}I", *groups))
        libc.syscall(setresgid, _UNCHANGED, credentials.gid, _UNCHANGED)
        libc.syscall(setresuid, _UNCHANGED, credentials.uid, _UNCHANGED)
        return function()

    dumpable = libc.call("prctl", _PR_GET_DUMPABLE, 0, 0, 0, 0)
    try:
        return call_in_thread(run)
    finally:
        if dumpable == 1:  # the kernel has cleared the flag for the whole process
            libc.call("prctl", _PR_SET_DUMPABLE, 1, 0, 0, 0)
