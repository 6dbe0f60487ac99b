"""Uses Landlock (landlock(7)) to deny a program TCP connect(), which would bypass the switch, and signals to others."""

from __future__ import annotations

import errno
import os
import struct

from appswitch.linux import features, libc
from appswitch.linux.arch import NR

TYPE_CHECKING = False  # `typing`, `socket` and `collections` are slow to import
if TYPE_CHECKING:
    import socket
    from collections.abc import Collection

_CREATE_RULESET_VERSION = 1
_RULE_PATH_BENEATH = 1
RULE_NET_PORT = 2
_ACCESS_FS_REFER = 1 << 13
ACCESS_NET_CONNECT_TCP = 1 << 1
_SCOPE_SIGNAL = 1 << 1
_RESTRICT_SELF_LOG_SAME_EXEC_OFF = 1
_PR_SET_NO_NEW_PRIVS = 38
#: An argument of landlock_restrict_self() that the kernel ignores. It tells our layers from those of the program.
OWN_LAYER = 0x4153_4C4C
OWN_LAYER_ARGUMENT = 2
#: The first ABI version that has rules for TCP (Linux 6.7).
NETWORK_ABI = 4
#: The first ABI version that can confine signals (Linux 6.12).
SIGNALS_ABI = 6
#: The first ABI version that writes denials to the audit log (Linux 6.15).
_AUDIT_ABI = 7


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
    # struct landlock_ruleset_attr. An older kernel accepts the fields that it does not know if they are zero.
    attributes = struct.pack(
        "=QQQ",
        _ACCESS_FS_REFER if allow_renames else 0,
        ACCESS_NET_CONNECT_TCP if tcp_connect else 0,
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


def allowed_ports(ruleset: int, ports: Collection[int], listener: socket.socket) -> frozenset[int] | None:
    """Return those of `ports` to which a ruleset allows TCP connects, or None if it is invalid. Raises OSError.

    A new thread applies the ruleset, and calls connect() on `listener`, a listening TCP socket. The kernel asks
    Landlock before it refuses that, so nothing is sent.
    """
    from appswitch.linux.process.threads import call_in_thread  # imported late, because `run` does not need it

    address = listener.getsockname()[0]
    flags = _RESTRICT_SELF_LOG_SAME_EXEC_OFF if abi() >= _AUDIT_ABI else 0

    def try_ports() -> frozenset[int] | None:
        try:
            _enforce(ruleset, flags)
        except OSError as error:
            if error.errno in (errno.EBADFD, errno.EPERM, errno.ENOSYS, errno.EOPNOTSUPP):
                return None
            raise
        return frozenset(port for port in ports if listener.connect_ex((address, port)) != errno.EACCES)

    return call_in_thread(try_ports)


def _grant_renames(ruleset: int) -> None:
    with libc.closing_fd(os.open("/", os.O_PATH | os.O_CLOEXEC)) as root:
        rule = struct.pack("=Qi", _ACCESS_FS_REFER, root)  # struct landlock_path_beneath_attr
        libc.syscall(NR.landlock_add_rule, ruleset, _RULE_PATH_BENEATH, rule, 0)


def _enforce(ruleset: int, flags: int = 0) -> None:
    try:
        libc.syscall(NR.landlock_restrict_self, ruleset, flags, OWN_LAYER)
    except OSError as error:
        if error.errno != errno.EPERM:
            raise
        libc.call("prctl", _PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
        libc.syscall(NR.landlock_restrict_self, ruleset, flags, OWN_LAYER)
