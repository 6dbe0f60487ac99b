"""Reads a proxy's password from a file, with the rights of the user who has named that file."""

import os
import stat
from typing import NamedTuple

from appswitch.linux.isolation import untrusted
from appswitch.model.options.proxy import MAX_PASSWORD_LENGTH
from appswitch.util.text import saved_text

#: Enough for the longest password in UTF-32, and for empty lines after it.
_MAX_FILE_SIZE = 8 * MAX_PASSWORD_LENGTH


class PasswordFile(NamedTuple):
    password: str
    warnings: list[str]


def read(path: str, *, may_wait: bool) -> PasswordFile:
    """Read the file's only line. With `may_wait`, the file may be a pipe.

    Raises ValueError with a message that follows the option's name, and that never quotes the content.
    """
    flags = os.O_RDONLY | os.O_NOCTTY | (0 if may_wait else os.O_NONBLOCK)
    try:
        with open(os.path.expanduser(path), "rb", opener=lambda name, _: untrusted.open_file(name, flags)) as file:
            mode = os.fstat(file.fileno()).st_mode
            if not (may_wait or stat.S_ISREG(mode)):
                raise ValueError(f"cannot use {path}, because each upgrade reads it again: name a regular file")
            data = file.read(_MAX_FILE_SIZE + 1)
    except OSError as error:
        raise ValueError(f"cannot read {path} ({error.strerror}): name a file that holds the password") from None
    try:
        password = saved_text.decode(data).rstrip("\r\n")
    except saved_text.NotText as error:
        raise ValueError(f"cannot read {path} ({error}): save it as UTF-8") from None
    is_one_line = not any(character in password for character in "\r\n\0")
    if not (is_one_line and 0 < len(password) <= MAX_PASSWORD_LENGTH):
        raise ValueError(f"needs one line of up to {MAX_PASSWORD_LENGTH} characters in {path}: write only the password")
    is_public = stat.S_ISREG(mode) and mode & stat.S_IROTH
    return PasswordFile(password, [f"others can read the proxy's password: `chmod 600 {path}`"] if is_public else [])
