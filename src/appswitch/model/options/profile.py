"""Turns the document of a profile into options of `appswitch run`, and derives a project's name.

The name depends only on the profile's name and the real path of the current folder, so a project's files cannot
choose it.
"""

import re
from collections.abc import Collection, Mapping, Sequence

from appswitch.model.options import allow_list
from appswitch.util.text.command_line import Option, either
from appswitch.util.text.digest import sha256
from appswitch.util.text.similar import similar_names

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")
#: A sandbox gets these for each project, unless the profile sets them, or turns them off with `false`.
_DERIVED = ("--name", "--home")
_MAX_PART_LENGTH = 24
#: Programs such as gpg-agent put sockets into the home, and a socket's whole path has at most 107 bytes.
_MAX_HOME_PREFIX_LENGTH = 14
#: The hexadecimal digits of the hash in a program's name and in a home's. Only the former must be easy to type.
_NAME_DIGITS, _HOME_DIGITS = 8, 16


def options_of(document: Mapping[str, object], known: Sequence[Option]) -> dict[str, list[str]]:
    """Return the values by option, as a command line would give them. `false` gives none. Raises ValueError."""
    by_key = {option.name.removeprefix("--"): option for option in known}
    values = {}
    for key, value in document.items():
        if key not in by_key:
            raise ValueError(
                f"unknown key {key[:80]!r} (did you mean {nearest(key, by_key)}?): the keys are the long options of "
                "`appswitch run`"
            )
        values[by_key[key].name] = _values(key, value, by_key[key])
    return values


def nearest(word: str, known: Collection[str]) -> str:
    """Return the known word that is most like this one."""
    return similar_names(word[:80].lower(), known, cutoff=0)[0]


def project_names(profile: str, folder: str) -> tuple[str, str]:
    """Return the program's name and the old name of its home, for a profile in the folder with this real path.

    The homes of releases before 0.10.0 are found by that name, so it must never change.
    """
    digest = sha256(f"{profile}\0{folder}").hex()
    words = (re.sub("[^a-z0-9]+", "-", text.lower()) for text in (profile, folder.rpartition("/")[2]))
    start = "-".join(filter(None, (word[:_MAX_PART_LENGTH].strip("-") for word in words)))
    home_prefix = start[:_MAX_HOME_PREFIX_LENGTH].rstrip("-")
    return f"{start}-{digest[:_NAME_DIGITS]}", f"{home_prefix}-{digest[:_HOME_DIGITS]}"


def _values(key: str, value: object, option: Option) -> list[str]:
    if value is False and option.optional and "never" in option.choices:
        return ["never"]
    if isinstance(value, bool) and (not option.metavar or option.optional):
        return [""] if value else []
    if not option.metavar:
        raise ValueError(f"{key} takes true or false, without quotes: write {key} = true")
    if value is False and option.name in _DERIVED:
        return []
    if value == [] and option.name == "--egress-allow":  # without a value, the program would have no list at all
        return [allow_list.NONE]
    items = value if isinstance(value, list) else [value]
    if isinstance(value, list) != option.many or not all(_has_right_type(item, option) for item in items):
        if option.many:
            raise ValueError(f'{key} takes a list of strings: write {key} = ["{option.metavar}"]')
        if option.choices:
            raise ValueError(f'{key} takes {either(option.choices)}: write {key} = "{option.choices[0]}"')
        raise ValueError(f'{key} takes one string: write {key} = "{option.metavar}"')
    return [_text(key, str(item), option) for item in items]


def _has_right_type(item: object, option: Option) -> bool:
    takes_numbers = option.metavar in ("N", "TIME") or option.metavar.endswith(("PORT", "PORT|all"))
    return isinstance(item, str) or (takes_numbers and type(item) in (int, float))


def _text(key: str, text: str, option: Option) -> str:
    if "\0" in text:
        raise ValueError(f"{key} has a zero byte in its value: remove it")
    if not option.choices:
        return text
    if (choice := text.strip().lower()) not in option.choices:
        hint = f"did you mean {nearest(choice, option.choices)}?"
        raise ValueError(f"{key} takes {either(option.choices)}, not {text[:80]!r} ({hint})")
    return choice
