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

#: IOPOLL, CQSIZE, CLAMP, SUBMIT_ALL, COOP_TASKRUN, TASKRUN_FLAG, SQE128, CQE32, NO_SQARRAY and HYBRID_IOPOLL.
#: SQPOLL must never be among them, because its thread would act with the creator's descriptors, memory and network.
#: SINGLE_ISSUER, DEFER_TASKRUN, NO_MMAP and REGISTERED_FD_ONLY would tie the ring to its creator too. R_DISABLED would
#: hand it over before its restrictions apply. Flags of later kernels stay refused until they have been reviewed.
_PASSED_FLAGS = sum(1 << bit for bit in (0, 3, 4, 7, 8, 9, 10, 11, 16, 17))
#: Without SQPOLL, the kernel only checks that this flag comes with a ring's descriptor. The worker does that instead.
ATTACH_WQ = 1 << 5


def operations(supported: frozenset[int], *, has_hooks: bool) -> frozenset[int]:
    """Return the allowed ones among the kernel's operations. The kernel generator's hooks see a ring's connects too."""
    return supported & (_ALWAYS | _CONNECTING if has_hooks else _ALWAYS)


def setup_flags(requested: int) -> int | None:
    """Return the flags with which to create a ring, or None if the request must fail as on a kernel that lacks one."""
    return None if requested & ~(_PASSED_FLAGS | ATTACH_WQ) else requested & _PASSED_FLAGS


def is_disabled_for(groups: Collection[int], disabled: int, allowed_group: int) -> bool:
    """Return whether kernel.io_uring_disabled and kernel.io_uring_group deny rings to an ordinary user."""
    return disabled > 1 or (disabled == 1 and allowed_group not in groups)
