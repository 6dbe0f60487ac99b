"""Making a call with another thread's effective user and groups (credentials(7))."""

from __future__ import annotations

import errno
import os
import struct
import threading
from collections.abc import Callable
from typing import NamedTuple

from appswitch.linux import libc
from appswitch.linux.arch import MACHINE

#: setgroups, setresgid and setresuid. The C library's wrappers would change all threads.
_CALLS = {"x86_64": (116, 119, 117), "aarch64": (159, 149, 147)}
_PR_GET_DUMPABLE, _PR_SET_DUMPABLE = 3, 4
_UNCHANGED = -1


class Credentials(NamedTuple):
    uid: int
    gid: int
    groups: list[int]


def of_thread(tid: int) -> Credentials:
    """As this process's user namespace sees them. Raises OSError."""
    with open(f"/proc/{tid}/status", "rb") as file:
        fields = {key: value.split() for key, _, value in (line.partition(b":") for line in file)}
    return Credentials(int(fields[b"Uid"][1]), int(fields[b"Gid"][1]), [int(word) for word in fields[b"Groups"]])


def call_as(who: Credentials, function: Callable[[], object]) -> None:
    """Call `function` in a thread that has these credentials. Needs root. Raises OSError, or what `function` raises.

    The thread keeps its real and saved user, so that `who` can neither signal nor trace it.
    """
    setgroups, setresgid, setresuid = _CALLS[MACHINE]
    errors: list[Exception] = []

    def run() -> None:
        try:
            if sorted(who.groups) != sorted(os.getgroups()):  # a user namespace may forbid even an idle setgroups()
                libc.syscall(setgroups, len(who.groups), struct.pack(f"{len(who.groups)}I", *who.groups))
            libc.syscall(setresgid, _UNCHANGED, who.gid, _UNCHANGED)
            libc.syscall(setresuid, _UNCHANGED, who.uid, _UNCHANGED)
            function()
        except Exception as error:
            errors.append(error)

    dumpable = libc.call("prctl", _PR_GET_DUMPABLE, 0, 0, 0, 0)
    thread = threading.Thread(target=run)
    try:
        thread.start()
    except RuntimeError:
        raise OSError(errno.ENOBUFS, "cannot start a thread") from None
    thread.join()
    if dumpable == 1:  # the kernel has reset it for the whole process
        libc.call("prctl", _PR_SET_DUMPABLE, 1, 0, 0, 0)
    if errors:
        raise errors[0]
