"""Translates the paths in a remembered start command into the checkout that runs it. This module does no I/O.

In `app up -- DATABASE_URL=file://$PWD/dev.db …`, the shell expands `$PWD`. Another worktree would thus use the files
of the checkout in which the command was given.
"""

import re
import shlex
from collections.abc import Collection, Sequence

from appswitch.control.errors import SwitchError

#: A path begins after a character that is in no file name of this kind, or after an option such as `-I`.
_START, _END = r"(?:(?<![\w.+@~-])|(?<=^-[A-Za-z]))", r"(?![\w.+@~-])"


def translate(words: Sequence[str], origins: Collection[str], own: str, others: Collection[str]) -> list[str]:
    """Replace each of the roots in `origins` by `own`. Raises SwitchError if a shell could misread the result.

    `others` has the roots of further checkouts, whose paths stay although they may begin with an origin.
    """
    roots = sorted({*origins, own, *others} - {"/"}, key=len, reverse=True)
    pattern = re.compile(f"{_START}(?:{'|'.join(map(re.escape, roots))}){_END}")
    translated = []
    for word in words:
        new = pattern.sub(lambda match: own if match[0] in origins else match[0], word)
        may_be_line = len(words) == 1 or re.search(r"\s", pattern.sub("", word))
        if new != word and may_be_line and shlex.quote(own) != own:
            raise SwitchError(
                f"the remembered command has a path into another checkout, and a shell would misread {own!r} in its "
                "place: give the command again, with a relative path"
            )
        translated.append(new)
    return translated
