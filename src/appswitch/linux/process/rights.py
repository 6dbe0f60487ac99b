"""Lets a forked process act with another thread's credentials, and charge memory to that thread's accounts."""

import ctypes
import os
import resource
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from appswitch.linux import libc
from appswitch.linux.isolation import control_groups
from appswitch.linux.process import procfs
from appswitch.linux.process.capabilities import OWN_HEADER

#: The lower halves of the effective, permitted and inheritable capabilities, and then the upper ones.
_CAPABILITY_SETS = struct.Struct("=6I")


class Rights(NamedTuple):
    """A thread's rights and limits, as this process's user namespace sees them.

    `gid` is the file system group ID, which the kernel's checks use. `capabilities` is the mask of the effective ones.
    `memory_group` is the directory of its memory control group, or "" if that is ours.
    """

    real_uid: int
    uid: int
    gid: int
    groups: tuple[int, ...]
    capabilities: int
    locked_memory: int
    memory_group: str


def of_thread(tid: int) -> Rights:
    """Return a thread's rights. Raises OSError."""
    status = procfs.status(tid)
    real_uid, uid, *_ = map(int, status["Uid"].split())
    is_in_our_namespace = os.path.samestat(os.stat(f"/proc/{tid}/ns/user"), os.stat("/proc/self/ns/user"))
    return Rights(
        real_uid,
        uid,
        int(status["Gid"].split()[3]),
        tuple(map(int, status["Groups"].split())),
        int(status["CapEff"], 16) if is_in_our_namespace else 0,
        procfs.limits(tid, b"Max locked memory")[0],
        control_groups.other_memory_group(tid),
    )


@contextmanager
def assumed(rights: Rights) -> Iterator[None]:
    """Give this forked process the rights for a `with` block, as far as its own allow. Raises OSError.

    Root's process keeps its saved user ID, so that the user cannot trace it. After the block it is root again, so that
    the user cannot signal it. Its other rights and limits are not restored.
    """
    _limit_locked_memory(rights.locked_memory)
    if os.geteuid() != 0:
        if rights.memory_group:
            with suppress(OSError):  # the memory is charged to the same user in any case
                control_groups.move_into(rights.memory_group)
        yield
        return
    if rights.memory_group:
        control_groups.move_into(rights.memory_group)
    if sorted(rights.groups) != sorted(os.getgroups()):  # a user namespace may forbid even a no-op
        os.setgroups(rights.groups)
    os.setresgid(rights.gid, rights.gid, rights.gid)
    os.setresuid(rights.real_uid, rights.uid, 0)
    _set_effective_capabilities(rights.capabilities)
    try:
        yield
    finally:
        os.setresuid(0, 0, 0)


def _limit_locked_memory(limit: int) -> None:
    try:
        resource.setrlimit(resource.RLIMIT_MEMLOCK, (limit, limit))
    except ValueError:  # it is above our hard limit
        _, hard = resource.getrlimit(resource.RLIMIT_MEMLOCK)
        resource.setrlimit(resource.RLIMIT_MEMLOCK, (hard, hard))


def _set_effective_capabilities(mask: int) -> None:
    header, buffer = ctypes.create_string_buffer(OWN_HEADER), ctypes.create_string_buffer(_CAPABILITY_SETS.size)
    libc.call("capget", header, buffer)
    sets = list(_CAPABILITY_SETS.unpack(buffer.raw))
    sets[0], sets[3] = mask & sets[1], mask >> 32 & sets[4]
    libc.call("capset", header, _CAPABILITY_SETS.pack(*sets))
