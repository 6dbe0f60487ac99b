"""Reads the few settings of a git-config(1) file that name other files."""

from __future__ import annotations

_ESCAPES = {"n": "\n", "t": "\t", "b": "\b"}


def values(text: str, *keys: str) -> list[str]:
    """Return all values of these keys, each given as `section.name` in lower case. Subsections are ignored."""
    found = []
    section = ""
    for line in text.removeprefix("\ufeff").replace("\\\n", "").split("\n"):
        line = line.strip()
        if line.startswith("["):
            header, line = _split_header(line)
            section = header.replace(".", " ").partition(" ")[0].lower()
        name, has_value, value = line.partition("=")
        if has_value and f"{section}.{name.strip().lower()}" in keys:
            found.append(_unquote(value.strip()))
    return [value for value in found if value and "\0" not in value]


def _split_header(line: str) -> tuple[str, str]:
    """Return the text between the brackets, and the rest of the line. A quoted subsection may contain a bracket."""
    end = line.find('"]') + 1 if '"' in line.partition("]")[0] else line.find("]")
    return line[1:end], line[end + 1 :].strip()


def _unquote(text: str) -> str:
    """Remove quotes, escapes and a comment from a value."""
    result = ""
    spaces = ""
    is_quoted = False
    characters = iter(text)
    for character in characters:
        if not is_quoted and character in "#;":
            break
        if not is_quoted and character.isspace():
            spaces += character
            continue
        result += spaces
        spaces = ""
        if character == '"':
            is_quoted = not is_quoted
        elif character == "\\":
            escaped = next(characters, "")
            result += _ESCAPES.get(escaped, escaped)
        else:
            result += character
    return result
