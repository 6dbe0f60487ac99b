"""Decides what the rings of a program with `--io-uring` may do. The numbers are those of linux/io_uring.h.

A ring's operations pass no seccomp filter, so it must lack each one whose system call the filter traps or refuses.
"""

from collections.abc import Collection

#: Operations on files, memory, timers, futexes, epolls, children and other rings, and those that receive from a socket
#: or shut it down. Operations of later kernels stay forbidden until they have been reviewed.
_ALWAYS = frozenset({*range(9), 10, 11, 12, 14, 15, *range(17, 26), *range(27, 45), *range(49, 56), *range(59, 64)})
#: SENDMSG, ACCEPT, CONNECT, SEND, SEND_ZC and SENDMSG_ZC. A send can connect, with MSG_FASTOPEN. That leaves SOCKET,
#: URING_CMD (which sets socket options), BIND, LISTEN and RECV_ZC, which no ring has.
_CONNECTING = frozenset({9, 13, 16, 26, 47, 48})

#: The opcodes of io_uring_register(2), except those that make a network device poll (27 and 28). The filter refuses
#: higher ones, because some need no ring.
REGISTER_OPCODES = frozenset(range(32)) - {27, 28}

_COOP_TASKRUN, _SINGLE_ISSUER, _DEFER_TASKRUN, _ATTACH_WQ = 1 << 8, 1 << 12, 1 << 13, 1 << 5
#: IOPOLL, CQSIZE, CLAMP, SUBMIT_ALL, COOP_TASKRUN, TASKRUN_FLAG, SQE128, CQE32, NO_SQARRAY and HYBRID_IOPOLL.
#: SQPOLL must never be among them, because its thread would act with the creator's descriptors, memory and network.
_PASSED_FLAGS = sum(1 << bit for bit in (0, 3, 4, 7, 8, 9, 10, 11, 16, 17))
#: These refer to the creating process, and only save time.
_DROPPED_FLAGS = _SINGLE_ISSUER | _DEFER_TASKRUN | _ATTACH_WQ


def operations(supported: frozenset[int], *, has_hooks: bool) -> frozenset[int]:
    """Return the allowed ones among the kernel's operations. The kernel generator's hooks see a ring's connects too."""
    return supported & (_ALWAYS | _CONNECTING if has_hooks else _ALWAYS)


def setup_flags(requested: int) -> int | None:
    """Return the flags with which to create a ring, or None if the request must fail as on a kernel that lacks one."""
    if requested & ~(_PASSED_FLAGS | _DROPPED_FLAGS):
        return None
    if requested & _DEFER_TASKRUN:  # TASKRUN_FLAG needs either that or COOP_TASKRUN
        return requested & _PASSED_FLAGS | _COOP_TASKRUN if requested & _SINGLE_ISSUER else None
    return requested & _PASSED_FLAGS


def is_disabled_for(groups: Collection[int], disabled: int, allowed_group: int) -> bool:
    """Return whether kernel.io_uring_disabled and kernel.io_uring_group deny rings to an ordinary user."""
    return disabled > 1 or (disabled == 1 and allowed_group not in groups)
