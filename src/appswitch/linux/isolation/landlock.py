"""Uses Landlock (landlock(7)) to deny a program TCP connect(), which would bypass the switch, and signals to others."""

import errno
import os
import struct

from appswitch.linux import features, libc
from appswitch.linux.arch import NR

_CREATE_RULESET_VERSION = 1
_RULE_PATH_BENEATH = 1
RULE_NET_PORT = 2
_ACCESS_FS_REFER = 1 << 13
ACCESS_NET_BIND_TCP = 1 << 0
ACCESS_NET_CONNECT_TCP = 1 << 1
ACCESS_NET_BIND_UDP = 1 << 2
ACCESS_NET_CONNECT_SEND_UDP = 1 << 3
_SCOPE_SIGNAL = 1 << 1
_RESTRICT_SELF_LOG_SAME_EXEC_OFF = 1
_RESTRICT_SELF_NO_NEW_PRIVS = 1 << 4
_PR_SET_NO_NEW_PRIVS = 38
#: An extra argument, which the kernel ignores. It tells our layers from those of the program.
OWN_LAYER = 0x4153_4C4C
#: Its position in landlock_restrict_self(), and in landlock_create_ruleset().
OWN_LAYER_ARGUMENT = 2
OWN_RULESET_ARGUMENT = 3
#: The first ABI version that has rules for TCP (Linux 6.7).
NETWORK_ABI = 4
#: The first ABI version that can confine signals (Linux 6.12).
SIGNALS_ABI = 6
#: The first ABI version that writes denials to the audit log (Linux 6.15).
_AUDIT_ABI = 7
#: The first ABI version in which landlock_restrict_self() can set NO_NEW_PRIVS (Linux 7.3).
NO_NEW_PRIVS_ABI = 11


def abi() -> int:
    """Return the kernel's Landlock ABI version, or 0 if Landlock is missing or disabled."""
    try:
        return libc.syscall(NR.landlock_create_ruleset, None, 0, _CREATE_RULESET_VERSION)
    except OSError as error:
        if error.errno in (errno.ENOSYS, errno.EOPNOTSUPP):
            return 0
        raise


def is_available(version: int) -> bool:
    """Return whether Landlock is enabled, and has at least this ABI version."""
    return not features.left_out(features.LANDLOCK) and abi() >= version


def restrict(*, tcp_connect: bool = False, signals: bool = False, allow_renames: bool = False) -> bool:
    """Add one permanent layer to the Landlock domain of this thread and all its descendants.

    `tcp_connect` makes TCP connect() fail with EACCES on every socket. `signals` makes a signal to a process outside
    the new domain fail with EPERM. Return False, and change nothing, if Landlock is disabled or too old for that.

    Once any layer of a domain restricts files, each layer that does not grant LANDLOCK_ACCESS_FS_REFER refuses renames
    and links between folders. `allow_renames` grants it below the current root directory, so it must be given for
    every layer or for none. Such a layer forbids mounts.

    A process without CAP_SYS_ADMIN in its user namespace also gets NO_NEW_PRIVS (prctl(2)).
    """
    if not is_available(SIGNALS_ABI if signals else NETWORK_ABI):
        return False
    ruleset = create_ruleset(
        files=_ACCESS_FS_REFER if allow_renames else 0,
        network=ACCESS_NET_CONNECT_TCP if tcp_connect else 0,
        scopes=_SCOPE_SIGNAL if signals else 0,
    )
    with libc.closing_fd(ruleset):
        if allow_renames:
            _grant_renames(ruleset)
        enforce(ruleset)
    return True


def deny_tcp_connect(*, allow_renames: bool = False) -> bool:
    """Make TCP connect() fail for this thread and its descendants, as `restrict` describes.

    bind() and listen() stay allowed, and so does connect() by other processes on copies of its sockets.
    """
    return restrict(tcp_connect=True, allow_renames=allow_renames)


def create_ruleset(*, files: int = 0, network: int = 0, scopes: int = 0) -> int:
    """Return a new ruleset that handles these rights. Raises OSError."""
    # struct landlock_ruleset_attr. An older kernel accepts the fields that it does not know if they are zero.
    attributes = struct.pack("=QQQ", files, network, scopes)
    return libc.syscall(NR.landlock_create_ruleset, attributes, len(attributes), 0, OWN_LAYER)


def _grant_renames(ruleset: int) -> None:
    with libc.closing_fd(os.open("/", os.O_PATH | os.O_CLOEXEC)) as root:
        rule = struct.pack("=Qi", _ACCESS_FS_REFER, root)  # struct landlock_path_beneath_attr
        libc.syscall(NR.landlock_add_rule, ruleset, _RULE_PATH_BENEATH, rule, 0)


def sets_no_new_privs(flags: int) -> bool:
    """Return whether landlock_restrict_self() with these flags sets NO_NEW_PRIVS itself."""
    return bool(flags & _RESTRICT_SELF_NO_NEW_PRIVS) and abi() >= NO_NEW_PRIVS_ABI


def enforce(ruleset: int, *, audit: bool = True) -> None:
    """Apply a ruleset to this thread. Without `audit`, its denials stay out of the audit log. Raises OSError."""
    flags = 0 if audit or abi() < _AUDIT_ABI else _RESTRICT_SELF_LOG_SAME_EXEC_OFF
    try:
        libc.syscall(NR.landlock_restrict_self, ruleset, flags, OWN_LAYER)
    except OSError as error:
        if error.errno != errno.EPERM:
            raise
        libc.call("prctl", _PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
        libc.syscall(NR.landlock_restrict_self, ruleset, flags, OWN_LAYER)
