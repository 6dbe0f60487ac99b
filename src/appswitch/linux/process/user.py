"""Switches this process to another user, as su(1) and systemd's User= do (credentials(7))."""

import grp
import os
import pwd
from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux import libc

_PR_SET_DUMPABLE = 4
_MAX_ID = 2**32 - 2  # the next value means "unchanged" (setresuid(2))


class UserAccount(NamedTuple):
    """A user to run as. `groups` are the supplementary groups. The strings are empty if it has no passwd entry."""

    uid: int
    gid: int
    groups: list[int]
    name: str = ""
    home: str = ""
    shell: str = ""


def find(text: str) -> UserAccount:
    """Look up NAME or UID, optionally followed by :GROUP or :GID. Raises LookupError with a message for the user."""
    name_or_id, colon, group = text.partition(":")
    entry = _passwd(name_or_id)
    if entry is None and not _is_number(name_or_id):
        raise LookupError(f"unknown user {name_or_id!r}: give a name or number that `getent passwd` shows")
    gid = _gid(group) if colon else None
    if entry is not None:
        gid = entry.pw_gid if gid is None else gid
        groups = os.getgrouplist(entry.pw_name, gid)
        return UserAccount(entry.pw_uid, gid, groups, entry.pw_name, entry.pw_dir, entry.pw_shell)
    if gid is None:
        raise LookupError(f"user {name_or_id} has no passwd entry that names its group: give it as {name_or_id}:GROUP")
    return UserAccount(int(name_or_id), gid, [])


def become(user: UserAccount) -> None:
    """Drop root permanently, and take this user's IDs and groups. Raises OSError without CAP_SETUID."""
    os.setgroups(user.groups)
    os.setresgid(user.gid, user.gid, user.gid)
    os.setresuid(user.uid, user.uid, user.uid)
    # Otherwise root owns /proc/self until the next execve(2), and no user namespace can be set up.
    libc.call("prctl", _PR_SET_DUMPABLE, 1, 0, 0, 0)


def environment(user: UserAccount, inherited: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
    """Return root's environment `inherited` with this user's HOME, SHELL, USER and LOGNAME.

    Without a passwd entry, HOME is / and the others are unset. XDG_RUNTIME_DIR is unset, because only root can use it.
    """
    overrides = {b"HOME": user.home or "/", b"SHELL": user.shell, b"USER": user.name, b"LOGNAME": user.name}
    unchanged = {key: value for key, value in inherited.items() if key not in overrides and key != b"XDG_RUNTIME_DIR"}
    return unchanged | {key: os.fsencode(value) for key, value in overrides.items() if value}


def _passwd(name_or_id: str) -> pwd.struct_passwd | None:
    """Return the user's passwd entry, or None. A name takes precedence over a number, as in chown(1)."""
    with suppress(KeyError, ValueError):  # ValueError is for a NUL byte
        return pwd.getpwnam(name_or_id)
    try:
        return pwd.getpwuid(int(name_or_id)) if _is_number(name_or_id) else None
    except KeyError:
        return None


def _gid(name_or_id: str) -> int:
    try:
        return grp.getgrnam(name_or_id).gr_gid
    except KeyError, ValueError:
        if _is_number(name_or_id):
            return int(name_or_id)
        raise LookupError(f"unknown group {name_or_id!r}: give a name or number that `getent group` shows") from None


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdecimal() and len(text) <= 10 and int(text) <= _MAX_ID
