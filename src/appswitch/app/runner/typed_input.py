"""Decides which process gets a line that is typed into `appswitch app up` or `attach`. This module does no I/O.

Each process has a pipe of its own. With a shared one, watchers such as esbuild would take a debugger's commands.
"""

import re
from collections.abc import Sequence
from typing import NamedTuple

from appswitch.app import logs

#: The bytes of an unfinished line that are kept to recognize a prompt.
MAX_PROMPT = 512
_PROMPT_END = re.compile(r"[>?]\Z|[>?:)\]*] +\Z")
#: The prompts of pdb and its variants, byebug, rdbg, irb, pry, `node inspect`, Delve, gdb and lldb.
_DEBUGGER_PROMPT = re.compile(
    r"(?:\(+(?:Pdb\+*|byebug|rdbg(?::\w+)?|dlv|gdb|lldb)\)+|ipdb>|debug>|(?:irb|(?:\[\d+\] )?pry)\(.*\)[:\d]*>) \Z"
)

#: A question that is answered in its line, and one above a menu, as the usual prompt libraries draw them.
_QUESTION = re.compile(r"\A\? |[\[(](?:y|n|y/n|yes/no)[\])]:? *\Z|\w: *\Z|[>?] *\Z", re.IGNORECASE)
_MENU_QUESTION = re.compile(r"\A[?◆] |\w\?\Z")
_MAX_MENU_LINES, _MAX_QUESTION = 12, 100


class InputCandidate(NamedTuple):
    """A process whose stdin is open. `unfinished` is its output since the last newline."""

    key: str
    unfinished: bytes
    wrote_at: float

    @property
    def rank(self) -> tuple[bool, bool, float]:
        """The highest gets the input: the latest prompt, or else `web`, or else the latest output."""
        has_prompt = is_prompt(self.unfinished)
        return has_prompt, not has_prompt and self.key == "web", self.wrote_at


def is_prompt(unfinished: bytes) -> bool:
    """Return whether an unfinished line asks for input, as `(Pdb) ` does and a progress bar does not."""
    return bool(_PROMPT_END.search(_plain(unfinished)))


def debugger_prompt(unfinished: bytes) -> str:
    """Return the debugger's prompt with which an unfinished line ends, or ""."""
    match = _DEBUGGER_PROMPT.search(_plain(unfinished)) if unfinished else None
    return match[0] if match else ""


def question(unfinished: bytes, menu: Sequence[str]) -> str:
    """Return the question with which the output has paused, or "". `menu` has the lines that may belong to one."""
    if _QUESTION.search(line := _plain(unfinished)):
        return line[-_MAX_QUESTION:]
    lines = (logs.COLOR.sub("", line).strip() for line in reversed(menu[-_MAX_MENU_LINES:]))
    return next((line[:_MAX_QUESTION] for line in lines if _MENU_QUESTION.search(line)), "")


def _plain(unfinished: bytes) -> str:
    return logs.COLOR.sub("", logs.clean(unfinished.decode(errors="replace")))
