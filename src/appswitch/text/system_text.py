"""Makes text from files usable as a path, an argument or a variable, also in a locale that lacks its characters."""

import os
from collections.abc import Mapping


def encodable(text: str) -> str:
    """Return `text`, or if the locale cannot encode it, a string that `os.fsencode` turns into its UTF-8."""
    try:
        os.fsencode(text)
    except UnicodeEncodeError:
        return os.fsdecode(text.encode(errors="surrogateescape"))
    return text


def environment(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables with encodable names and values."""
    return {encodable(name): encodable(value) for name, value in variables.items()}
