"""The last step from the control socket's results to the documents that the command line and the API both give."""

from __future__ import annotations

import pwd
import shlex
from typing import Any

Row = dict[str, Any]


def user_name(uid: int) -> str:
    """The user's name; the number for one who has none."""
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


def programs(rows: list[Row]) -> list[Row]:
    """Each gets its user's name, and its command as one line."""
    return [row | {"user": user_name(row["uid"]), "command": shlex.join(row["command"])} for row in rows]


def inspection(found: Row) -> Row:
    return found | {"programs": programs(found["programs"])}


def status(found: Row) -> Row:
    return found | {"unserved": [row | {"command": shlex.join(row["command"])} for row in found.get("unserved", [])]}
