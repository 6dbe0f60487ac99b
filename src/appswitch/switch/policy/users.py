"""Announces this host's capabilities, and its users' names so that every host judges a program by the same name."""

from __future__ import annotations

import pwd
from collections.abc import Iterable
from contextlib import suppress

from appswitch.model import capabilities
from appswitch.table.policy import CAPABILITIES, USERS
from appswitch.table.store import Table

_NAME_MOST = 256  # LOGIN_NAME_MAX


def enter(table: Table, uids: Iterable[int]) -> bool:
    """From /etc/passwd alone, which never blocks. Whether all names are known now. OSError without room."""
    _put(table, CAPABILITIES, list(capabilities.CURRENT))
    missing = set(map(str, uids))
    for uid, name in _local_names(missing).items():
        _put(table, uid, name)
    return all(table.records.get(USERS, uid) is not None for uid in missing)


def look_up(table: Table, uids: Iterable[int]) -> None:
    """The others, from wherever nsswitch.conf(5) says. That may take long."""
    for uid in uids:
        if not table.records.get(USERS, str(uid)):
            _put(table, str(uid), name_of(uid))


def look_up_names(table: Table, names: Iterable[str]) -> None:
    """Enter these users before they start a program, because `run` cannot wait for a directory service."""
    for name in names:
        with suppress(KeyError, ValueError):
            look_up(table, [pwd.getpwnam(name).pw_uid])


def name_of(uid: int) -> str:
    """Empty for a user without one."""
    try:
        return _text(pwd.getpwuid(uid).pw_name.encode(errors="replace"))
    except KeyError:
        return ""


def _local_names(uids: set[str]) -> dict[str, str]:
    found: dict[str, str] = {}
    with suppress(OSError), open("/etc/passwd", "rb") as file:
        for fields in (line.split(b":") for line in file):
            if len(fields) > 2 and (uid := _text(fields[2])) in uids:
                found.setdefault(uid, _text(fields[0]))
    return found


def _text(name: bytes) -> str:
    return name[:_NAME_MOST].decode(errors="ignore")


def _put(table: Table, key: str, value: object) -> None:
    if table.records.get(USERS, key) != value:
        table.records.put(USERS, key, value)
