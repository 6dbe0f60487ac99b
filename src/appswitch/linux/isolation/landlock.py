"""Uses Landlock (landlock(7)) to deny TCP connect() to a program permanently, so that it cannot bypass the switch."""

from __future__ import annotations

import errno
import struct

from appswitch.linux import features, libc
from appswitch.linux.arch import NR

_CREATE_RULESET_VERSION = 1
_ACCESS_NET_CONNECT_TCP = 1 << 1
_PR_SET_NO_NEW_PRIVS = 38
#: The first ABI version that has rules for TCP.
NETWORK_ABI = 4


def abi() -> int:
    """Return the kernel's Landlock ABI version, or 0 if Landlock is missing or disabled."""
    try:
        return libc.syscall(NR.landlock_create_ruleset, None, 0, _CREATE_RULESET_VERSION)
    except OSError as error:
        if error.errno in (errno.ENOSYS, errno.EOPNOTSUPP):
            return 0
        raise


def deny_tcp_connect() -> bool:
    """Make TCP connect() fail with EACCES on every socket, for this thread and all its descendants.

    bind() and listen() stay allowed, and so does connect() by other processes on copies of its sockets. A process
    without CAP_SYS_ADMIN in its user namespace also gets NO_NEW_PRIVS (prctl(2)). Return False, and change nothing, if
    Landlock is disabled or too old (ABI 4 came with Linux 6.7).
    """
    if features.left_out(features.LANDLOCK) or abi() < NETWORK_ABI:
        return False
    # struct landlock_ruleset_attr as of ABI 4: handled_access_fs, handled_access_net.
    attributes = struct.pack("=QQ", 0, _ACCESS_NET_CONNECT_TCP)
    with libc.closing_fd(libc.syscall(NR.landlock_create_ruleset, attributes, len(attributes), 0)) as ruleset:
        try:
            libc.syscall(NR.landlock_restrict_self, ruleset, 0)
        except OSError as error:
            if error.errno != errno.EPERM:
                raise
            libc.call("prctl", _PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
            libc.syscall(NR.landlock_restrict_self, ruleset, 0)
    return True
