"""Adds display fields to the switch's query results. The command line and the HTTP API share this, so they agree."""

import pwd
import shlex
from typing import Any

Row = dict[str, Any]


def user_name(uid: int) -> str:
    """Return a user's name, or the UID as text if it has none."""
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


def programs(rows: list[Row]) -> list[Row]:
    """Add the user's name to each program, and join its command into one line."""
    return [row | {"user": user_name(row["uid"]), "command": shlex.join(row["command"])} for row in rows]


def inspection(result: Row) -> Row:
    return result | {"programs": programs(result["programs"])}


def status(result: Row) -> Row:
    """Join the commands of the unserved programs (those that outlived their switch) in the result of `status`."""
    return result | {"unserved": [row | {"command": shlex.join(row["command"])} for row in result["unserved"]]}
