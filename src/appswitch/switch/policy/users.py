"""Publishes this host's user names to all hosts, so that policy rules see one name for a uid."""

import pwd
from collections.abc import Iterable
from contextlib import suppress

from appswitch.table.policy import PRESENT, USERS
from appswitch.table.store import Table
from appswitch.util import previous_release

_MAX_NAME_LENGTH = 256  # LOGIN_NAME_MAX


def publish_local(table: Table, uids: Iterable[int]) -> bool:
    """Publish the names of `uids` found in /etc/passwd, which never blocks.

    Return whether all the names are now known. Raises OSError if the table is full.
    """
    _put_if_changed(table, PRESENT, list(previous_release.CAPABILITIES))
    wanted = set(map(str, uids))
    for uid, name in _names_in_etc_passwd(wanted).items():
        _put_if_changed(table, uid, name)
    return all(table.records.get(USERS, uid) is not None for uid in wanted)


def look_up(table: Table, uids: Iterable[int]) -> None:
    """Publish the names that are still unknown, from the sources in nsswitch.conf(5). This may block for long."""
    for uid in uids:
        if not table.records.get(USERS, str(uid)):
            _put_if_changed(table, str(uid), name_of(uid))


def look_up_names(table: Table, names: Iterable[str]) -> None:
    """Publish these users before they start a program, because `run` cannot wait for a directory service."""
    for name in names:
        with suppress(KeyError, ValueError):
            look_up(table, [pwd.getpwnam(name).pw_uid])


def name_of(uid: int) -> str:
    """Return the user's name, or "" if the uid has none."""
    try:
        return _decode(pwd.getpwuid(uid).pw_name.encode(errors="replace"))
    except KeyError:
        return ""


def _names_in_etc_passwd(uids: set[str]) -> dict[str, str]:
    names: dict[str, str] = {}
    with suppress(OSError), open("/etc/passwd", "rb") as file:
        for fields in (line.split(b":") for line in file):
            if len(fields) > 2 and (uid := _decode(fields[2])) in uids:
                names.setdefault(uid, _decode(fields[0]))
    return names


def _decode(name: bytes) -> str:
    return name[:_MAX_NAME_LENGTH].decode(errors="ignore")


def _put_if_changed(table: Table, key: str, value: object) -> None:
    if table.records.get(USERS, key) != value:
        table.records.put(USERS, key, value)
