"""Uses Landlock (landlock(7)) to deny a program TCP connect(), which would bypass the switch, and signals to others."""

from __future__ import annotations

import errno
import os
import struct

from appswitch.linux import features, libc
from appswitch.linux.arch import NR

_CREATE_RULESET_VERSION = 1
_RULE_PATH_BENEATH = 1
_ACCESS_FS_REFER = 1 << 13
_ACCESS_NET_CONNECT_TCP = 1 << 1
_SCOPE_SIGNAL = 1 << 1
_PR_SET_NO_NEW_PRIVS = 38
#: The first ABI version that has rules for TCP (Linux 6.7).
NETWORK_ABI = 4
#: The first ABI version that can confine signals (Linux 6.12).
SIGNALS_ABI = 6


def abi() -> int:
    """Return the kernel's Landlock ABI version, or 0 if Landlock is missing or disabled."""
    try:
        return libc.syscall(NR.landlock_create_ruleset, None, 0, _CREATE_RULESET_VERSION)
    except OSError as error:
        if error.errno in (errno.ENOSYS, errno.EOPNOTSUPP):
            return 0
        raise


def restrict(*, tcp_connect: bool = False, signals: bool = False, allow_renames: bool = False) -> bool:
    """Add one permanent layer to the Landlock domain of this thread and all its descendants.

    `tcp_connect` makes TCP connect() fail with EACCES on every socket. `signals` makes a signal to a process outside
    the new domain fail with EPERM. Return False, and change nothing, if Landlock is disabled or too old for that.

    Once any layer of a domain restricts files, each layer that does not grant LANDLOCK_ACCESS_FS_REFER refuses renames
    and links between folders. `allow_renames` grants it below the current root directory, so it must be given for
    every layer or for none. Such a layer forbids mounts.

    A process without CAP_SYS_ADMIN in its user namespace also gets NO_NEW_PRIVS (prctl(2)).
    """
    if features.left_out(features.LANDLOCK) or abi() < (SIGNALS_ABI if signals else NETWORK_ABI):
        return False
    # struct landlock_ruleset_attr. An older kernel accepts the fields that it does not know if they are zero.
    attributes = struct.pack(
        "=QQQ",
        _ACCESS_FS_REFER if allow_renames else 0,
        _ACCESS_NET_CONNECT_TCP if tcp_connect else 0,
        _SCOPE_SIGNAL if signals else 0,
    )
    with libc.closing_fd(libc.syscall(NR.landlock_create_ruleset, attributes, len(attributes), 0)) as ruleset:
        if allow_renames:
            _grant_renames(ruleset)
        _enforce(ruleset)
    return True


def deny_tcp_connect(*, allow_renames: bool = False) -> bool:
    """Make TCP connect() fail for this thread and its descendants, as `restrict` describes.

    bind() and listen() stay allowed, and so does connect() by other processes on copies of its sockets.
    """
    return restrict(tcp_connect=True, allow_renames=allow_renames)


def _grant_renames(ruleset: int) -> None:
    with libc.closing_fd(os.open("/", os.O_PATH | os.O_CLOEXEC)) as root:
        rule = struct.pack("=Qi", _ACCESS_FS_REFER, root)  # struct landlock_path_beneath_attr
        libc.syscall(NR.landlock_add_rule, ruleset, _RULE_PATH_BENEATH, rule, 0)


def _enforce(ruleset: int) -> None:
    try:
        libc.syscall(NR.landlock_restrict_self, ruleset, 0)
    except OSError as error:
        if error.errno != errno.EPERM:
            raise
        libc.call("prctl", _PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
        libc.syscall(NR.landlock_restrict_self, ruleset, 0)
