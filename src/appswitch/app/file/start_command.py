"""Describes the application that `app up -- CMD` starts, whose only part is that *start command*.

A copy is identified by the path of its file. That of a start command has the path FOLDER/(command), which is never
opened, and counts as existing for as long as the folder does.
"""

import os
import re
import shlex
from collections.abc import Sequence
from itertools import takewhile
from pathlib import Path

from appswitch.app.file import document
from appswitch.app.file.document import RUN, AppEntry, AppFile
from appswitch.control.errors import SwitchError

FILE_NAME = "(command)"
PART = "main"
_ASSIGNMENT = re.compile(r"[A-Za-z_][A-Za-z0-9_]*=")
_PLAIN_WORD = re.compile(r"[\w./+-]+")
#: The words with which a line for /bin/sh may begin, although they name no program.
_SHELL_WORDS = re.compile(
    rf"{document.SHELL_BUILTINS.pattern}|if|for|while|until|case|alias|type|hash|readonly|getopts|shift"
)


def file_in(folder: Path) -> Path:
    return folder / FILE_NAME


def is_command(file: str | Path) -> bool:
    """Return whether the path of a copy's file stands for a start command."""
    return os.path.basename(file) == FILE_NAME


def file_exists(file: str | Path) -> bool:
    """Return whether a copy's file exists, or for a start command its folder."""
    return os.path.isdir(os.path.dirname(file)) if is_command(file) else os.path.lexists(file)


def shown_path(file: str | Path) -> str:
    """Return the path of a copy's file for a message, or for a start command that of its folder."""
    return os.path.dirname(file) if is_command(file) else str(file)


def decode(value: object) -> tuple[str, ...]:
    """Return the words of a stored command. Raises TypeError if they are not a list of strings."""
    if not isinstance(value, list) or not all(isinstance(word, str) for word in value):
        raise TypeError("it is not a list of strings")
    return tuple(value)


def show(words: Sequence[str]) -> str:
    """Format the words for a message, as a shell would take them, but with escapes for unprintable characters."""
    return "".join(each if each.isprintable() else repr(each)[1:-1] for each in shlex.join(words))


def parse(words: Sequence[str], folder: Path) -> AppFile:
    """Return the application of a command that runs in `folder`. Raises SwitchError.

    As in a shell, NAME=VALUE before the program sets a variable. A single word is a line for the shell, unless it is
    the path of a file. Several words are passed on unchanged.
    """
    try:
        for word in words:
            document.check_value(word)
    except ValueError as error:
        raise SwitchError(f"a word of the command {error}") from None
    is_line = len(words) == 1 and bool(words[0].strip()) and not os.path.isfile(folder / words[0])
    if is_line and not _is_one_assignment(words[0]):
        variables, argv = {}, document.shell_command(words[0])
    else:
        assignments = list(takewhile(_ASSIGNMENT.match, words))
        variables = dict(each.partition("=")[::2] for each in assignments)
        argv = list(words[len(assignments) :])
    if not argv or not argv[0].strip():
        raise SwitchError("the command names no program: write one after --, as in `appswitch app up -- npm run dev`")
    entry = AppEntry(PART, 1, RUN, argv, env=variables, opens_privately=True)
    return AppFile("the command", {PART: entry})


def _is_one_assignment(line: str) -> bool:
    return bool(_ASSIGNMENT.match(line)) and len(line.split()) == 1


def program_of(argv: Sequence[str]) -> str | None:
    """Return the program that a part's command starts first, or None if only the shell can tell."""
    if list(argv[:2]) != ["/bin/sh", "-c"] or len(argv) != 3:
        return argv[0]
    first, _, rest = argv[2].strip().partition(" ")
    is_program = _PLAIN_WORD.fullmatch(first) and not _SHELL_WORDS.fullmatch(first) and not rest.startswith("(")
    return first if is_program else None
