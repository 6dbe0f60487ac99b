"""What may stand at the end of a command line, read from the commands' own options and usage lines. No I/O."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from appswitch.cli.options import Command, Option, Values, all_options
from appswitch.container.engine_settings import ENGINES

#: What the switch knows.
NAMES, TAGS, HOSTS = "names", "tags", "hosts"
#: What the shell knows.
FILES, PROGRAMS = "files", "programs"
#: By the placeholders in the help.
_KINDS = {"NAME": NAMES, "PROGRAM": NAMES, "SERVICE": NAMES, "CLIENT": NAMES, "KEY=VALUE": TAGS, "HOST": HOSTS}
_KINDS |= {"FILE": FILES, "DIR": FILES, "CMD": PROGRAMS}
#: Their NAME is no program's.
_OTHER_NAMES = ("key", "--node-name")


class Candidates(NamedTuple):
    """`words`: each with its description. `kind`: more, which must be looked up. `prefix` stands before each."""

    words: dict[str, str]
    kind: str = ""
    prefix: str = ""


def find(command: Command, before: Sequence[str], last: str) -> tuple[Candidates, Values]:
    """The candidates for `last`, and what the words between the command's name and it have said."""
    known = {name: option for option in all_options(command) for name in (option.name, option.short) if name}
    given, ended = Values({}, []), False
    rest = list(before)
    while rest:
        word = rest.pop(0)
        name, equals, value = word.partition("=")
        if ended or not word.startswith("-"):
            given.words.append(word)
            ended |= not command.mixed
        elif word == "--":
            ended = True
        elif option := known.get(name):
            if option.metavar and not option.optional and not equals:
                if not rest:
                    return _values(option), given
                value = rest.pop(0)
            given.put(option.name, value)
    name, equals, _ = last.partition("=")
    if equals and name in known and not ended:
        return _values(known[name])._replace(prefix=f"{name}="), given
    if not ended and (last.startswith("-") or not command.words):
        return Candidates({one.name: one.help for one in known.values() if one.many or not given.flag(one.name)}), given
    return _words(command, given.words), given


def _values(option: Option) -> Candidates:
    return Candidates(dict.fromkeys(option.choices, "")) if option.choices else _meant(option.metavar, option.name)


def _words(command: Command, before: list[str]) -> Candidates:
    """By a usage line such as `[OPTIONS] NAME` or `list | use NAME`.

    The details may list each form in full, indented. Else a verb that stands alone has the last form's placeholders.
    """
    forms = [re.sub(r"\[(OPTIONS|--)\]", "", form).split() for form in command.usage.split(" | ")]
    if not before and len(forms) > 1:
        return Candidates({form[0]: "" for form in forms})
    listed = [line.strip().split("  ")[0].split() for line in command.details.splitlines() if line.startswith(" ")]
    fitting = [form for form in listed + forms if form[:1] == before[:1] and (form[1:] or form in listed)]
    form = fitting[0] if fitting and len(forms) > 1 else forms[-1]
    if len(before) < len(form) and not form[len(before)].endswith("..."):
        return _meant(form[len(before)], command.name)
    if form and form[-1].endswith("..."):
        return Candidates({}, TAGS if "KEY=VALUE" in command.usage else FILES)
    return Candidates({})


def _meant(placeholder: str, owner: str) -> Candidates:
    parts = re.findall(r"[\w=-]+", placeholder)
    words = list(ENGINES) if placeholder == "ENGINE" else [part for part in parts if part.islower()]
    kind = next((_KINDS[part] for part in parts if part in _KINDS and owner not in _OTHER_NAMES), "")
    return Candidates(dict.fromkeys(words, ""), kind)
