"""Constants that depend on the processor architecture: system call numbers and the audit architecture."""

from __future__ import annotations

import os
from types import SimpleNamespace

# Calls added since Linux 5.1 have the same number on all architectures.
COMMON = {
    "pidfd_send_signal": 424,
    "io_uring_setup": 425,
    "io_uring_enter": 426,
    "io_uring_register": 427,
    "pidfd_open": 434,
    "clone3": 435,
    "close_range": 436,
    "pidfd_getfd": 438,
    "landlock_create_ruleset": 444,
    "landlock_add_rule": 445,
    "landlock_restrict_self": 446,
}
X86_64 = COMMON | {
    "read": 0,
    "close": 3,
    "poll": 7,
    "ioctl": 16,
    "readv": 19,
    "select": 23,
    "socket": 41,
    "connect": 42,
    "accept": 43,
    "sendto": 44,
    "recvfrom": 45,
    "sendmsg": 46,
    "recvmsg": 47,
    "bind": 49,
    "listen": 50,
    "getsockname": 51,
    "getpeername": 52,
    "socketpair": 53,
    "setsockopt": 54,
    "getsockopt": 55,
    "clone": 56,
    "epoll_create": 213,
    "epoll_wait": 232,
    "pselect6": 270,
    "ppoll": 271,
    "epoll_pwait": 281,
    "accept4": 288,
    "epoll_create1": 291,
    "dup3": 292,
    "prlimit64": 302,
    "sendmmsg": 307,
    "setns": 308,
    "process_vm_readv": 310,
    "process_vm_writev": 311,
    "kcmp": 312,
    "seccomp": 317,
    "memfd_create": 319,
    "bpf": 321,
}
AARCH64 = COMMON | {
    "epoll_create1": 20,
    "epoll_pwait": 22,
    "dup3": 24,
    "ioctl": 29,
    "close": 57,
    "read": 63,
    "readv": 65,
    "pselect6": 72,
    "ppoll": 73,
    "socket": 198,
    "socketpair": 199,
    "bind": 200,
    "listen": 201,
    "accept": 202,
    "connect": 203,
    "getsockname": 204,
    "getpeername": 205,
    "sendto": 206,
    "recvfrom": 207,
    "setsockopt": 208,
    "getsockopt": 209,
    "sendmsg": 211,
    "recvmsg": 212,
    "clone": 220,
    "accept4": 242,
    "prlimit64": 261,
    "setns": 268,
    "sendmmsg": 269,
    "process_vm_readv": 270,
    "process_vm_writev": 271,
    "kcmp": 272,
    "seccomp": 277,
    "memfd_create": 279,
    "bpf": 280,
}
_AUDIT = {"x86_64": 0xC000003E, "aarch64": 0xC00000B7}
_NUMBERS = {"x86_64": X86_64, "aarch64": AARCH64}

MACHINE = os.uname().machine
KNOWN = tuple(_NUMBERS)
SUPPORTED = MACHINE in KNOWN
#: AUDIT_ARCH_* of this kernel (linux/audit.h).
AUDIT_ARCH = _AUDIT.get(MACHINE, 0)
NUMBERS: dict[str, int] = _NUMBERS.get(MACHINE, COMMON)
NR = SimpleNamespace(**NUMBERS)
