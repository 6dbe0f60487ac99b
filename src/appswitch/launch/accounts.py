"""Finds the caller's user and groups that only a lookup daemon knows, for the program's /etc/passwd and /etc/group.

No program can reach nscd(8), whose socket also resolves hosts, and a sandbox reaches no daemon at all. Without its user
a program has no home folder, and ssh refuses to start. native/launcher/accounts.c does the same in C, for nscd.
"""

import os
lazy import grp
lazy import pwd
lazy from collections.abc import Sequence

PASSWD, GROUP = "/etc/passwd", "/etc/group"
NSCD_SOCKET = "/var/run/nscd/socket"


def own_ids() -> tuple[int, Sequence[int]]:
    """Return the user and the groups of this process, which must not be in the program's user namespace yet."""
    return os.geteuid(), [os.getegid(), *os.getgroups()]


def missing_lines(uid: int, gids: Sequence[int], *, is_sandbox: bool) -> dict[str, bytes]:
    """Return the lines that a program needs in addition to each file's own, by the file's path. This may block."""
    if not is_sandbox and not os.path.exists(NSCD_SOCKET):
        return {}
    lines = {
        PASSWD: b"".join(map(_user_line, _unlisted(PASSWD, [uid]))),
        GROUP: b"".join(map(_group_line, _unlisted(GROUP, gids))),
    }
    return {path: text for path, text in lines.items() if text}


def extended(text: bytes, lines: bytes) -> bytes:
    """Return a file's text with these lines at its end."""
    return text + (b"\n" if text and not text.endswith(b"\n") else b"") + lines


def _unlisted(path: str, numbers: Sequence[int]) -> list[int]:
    """Return those of the user or group IDs that a file lacks."""
    try:
        with open(path, "rb") as file:
            listed = {field for line in file if not line.startswith(b"#") for field in line.split(b":", 3)[2:3]}
    except OSError:
        return []
    return [number for number in dict.fromkeys(numbers) if b"%d" % number not in listed]


def _user_line(uid: int) -> bytes:

    try:
        user = pwd.getpwuid(uid)
    except KeyError:
        return b""
    return _line(user.pw_name, "x", uid, user.pw_gid, user.pw_gecos, user.pw_dir, user.pw_shell)


def _group_line(gid: int) -> bytes:

    try:
        group = grp.getgrgid(gid)
    except KeyError:
        return b""
    return _line(group.gr_name, "x", gid, ",".join(group.gr_mem))


def _line(*fields: str | int | None) -> bytes:
    """Join the fields of an entry. A directory may allow the separators in them, such as in a full name."""
    texts = ("" if field is None else str(field).replace(":", " ").replace("\n", " ") for field in fields)
    return os.fsencode(":".join(texts)) + b"\n"
