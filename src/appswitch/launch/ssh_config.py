"""Finds the Include directives of an ssh_config(5) file."""

import os
from collections.abc import Iterator

_KEYWORD = b"include"


def included(text: bytes) -> Iterator[str]:
    """Yield the glob patterns of all Include directives, whichever host they apply to."""
    if _KEYWORD not in text.lower():
        return
    for line in text.split(b"\n"):
        line = line.lstrip()
        rest = line[len(_KEYWORD) :]
        if line[: len(_KEYWORD)].lower() == _KEYWORD and rest[:1] in (b" ", b"\t", b"="):
            yield from map(_expand, _words(os.fsdecode(rest.lstrip().removeprefix(b"=").partition(b"\0")[0])))


def _words(text: str) -> Iterator[str]:
    """Split a directive's arguments, up to a comment."""
    word, quote, characters = "", "", iter(text + " ")
    for character in characters:
        if character == "\\":
            escaped = next(characters, "")
            word += escaped if escaped in "\\\"' " else character + escaped
        elif character == quote or (not quote and character in "\"'"):
            quote = "" if quote else character
        elif quote or character not in " \t\r":
            if character == "#" and not (word or quote):
                return
            word += character
        elif word:
            yield word
            word = ""


def _expand(pattern: str) -> str:
    """Expand `~`, variables and tokens. A token that may depend on the host, such as %h, matches anything."""
    first, *others = pattern.replace("%%", "\0").split("%")
    tokens = ((os.path.expanduser("~") if part.startswith("d") else "*") + part[1:] for part in others)
    return os.path.expanduser(os.path.expandvars("".join([first, *tokens]).replace("\0", "%")))
