"""Reads the files that an allow list names as `@FILE`. They have entries, and comments that start with #."""

import os
from collections.abc import Callable, Iterable

from appswitch.linux.isolation import untrusted
from appswitch.model.options import allow_list
from appswitch.util.text import saved_text

MAX_FILE_SIZE = 8 << 20


def expand(values: Iterable[str], folder: str = "", opener: Callable[[str, int], int] = untrusted.open_file) -> str:
    """Return the normalized list for values of `--egress-allow`. Relative paths start at `folder`.

    Raises ValueError with a message that follows the option's name.
    """
    texts = []
    for value in values:
        if value.startswith("@"):
            texts += _entries(os.path.join(folder, os.path.expanduser(value[1:])) if value[1:] else "", opener)
        else:
            texts.append(value)
    return allow_list.normalize(texts)


def _entries(path: str, opener: Callable[[str, int], int]) -> list[str]:
    entries: list[str] = []
    text = _read(path, opener)
    for number, line in enumerate(text.replace("\r\n", "\n").replace("\r", "\n").split("\n"), 1):
        for word in allow_list.split_entries(line.partition("#")[0]):
            if word.lower() == allow_list.NONE:
                continue
            try:
                entries.append(str(allow_list.parse_entry(word)))
            except ValueError as error:
                raise ValueError(f"{error} (line {number} of {path})") from None
            if len(entries) > allow_list.MAX_ENTRIES:
                raise ValueError(f"takes at most {allow_list.MAX_ENTRIES:,} entries: shorten {path} with *.name")
    return entries


def _read(path: str, opener: Callable[[str, int], int]) -> str:
    if not path:
        raise ValueError("needs the name of a file after @, as in @allowed.txt")
    try:
        with open(path, "rb", opener=opener) as file:
            data = file.read(MAX_FILE_SIZE + 1)
    except OSError as error:
        raise ValueError(f"cannot read {path} ({error.strerror}): name a file with one entry on each line") from None
    if len(data) > MAX_FILE_SIZE:
        raise ValueError(f"takes files of at most {MAX_FILE_SIZE >> 20} MiB: shorten {path}")
    try:
        return saved_text.decode(data).replace("\ufeff", "")  # files that were joined have several byte order marks
    except saved_text.NotText as error:
        raise ValueError(f"cannot read {path} ({error}): save it as UTF-8") from None
