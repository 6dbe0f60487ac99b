"""Tells the user of `appswitch allow` how to save a change in the program's profile."""

import json
import os
from functools import partial
from typing import Any

from appswitch.cli.output.formatting import printable
from appswitch.cli.profiles import files
from appswitch.control.errors import SwitchError
from appswitch.linux.isolation import user_reader
from appswitch.model.options import allow_list, allow_list_changes

_KEY = "egress-allow"
#: Seconds for which root waits for another user's profile.
_READ_TIMEOUT = 2.0


def advice(path: str, uid: int | None, entries: str, *, is_removal: bool) -> str:
    """Return the profile's new line with an explanation, or "" if the profile needs no change.

    `uid` is the user who has named the profile, or None if that is unknown.
    """
    change = allow_list_changes.removed if is_removal else allow_list_changes.added
    try:
        saved = [str(value) for value in _read(path, uid).get(_KEY, [])]
        list_files = [value for value in saved if value.startswith("@")]
        before = allow_list.normalize([value for value in saved if value not in list_files]) or allow_list.NONE
        after = change(before, entries)
    except SwitchError, ValueError, TypeError:  # it has been edited since the program started, or is unreadable
        return printable(f"To make this last, change {_KEY} in {path}.")
    lines = []
    if after != before:
        values = [*list_files, *allow_list.entries_of(after)] or [allow_list.NONE]
        lines.append(f"To make this last, set this line in {path}:")
        lines.append(f"{_KEY} = {json.dumps(values, ensure_ascii=False)}")
    if is_removal and list_files:
        lines.append(f"The next start allows it again if it is in {' or '.join(list_files)}, which {path} names.")
    return "\n".join(map(printable, lines))


def _read(path: str, uid: int | None) -> dict[str, Any]:
    """Read a profile. Root reads another user's only with that user's rights. Raises SwitchError."""
    if os.geteuid() != 0 or uid == 0:
        return files.read(path)
    if uid is None:
        raise SwitchError(f"the user of the profile {path} is unknown")
    return files.read(path, partial(user_reader.read_as, uid, timeout=_READ_TIMEOUT))
