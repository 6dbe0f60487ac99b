"""Finds the candidates for shell completion (completion.py) in a command's options and usage line. No I/O."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from appswitch.cli.options import Command, Option, Values, all_options
from appswitch.container.engine_settings import ENGINES

#: Kinds of candidates that the switch must be asked for.
NAMES, TAGS, HOSTS = "names", "tags", "hosts"
#: Kinds of candidates that the shell completes itself.
FILES, PROGRAMS = "files", "programs"
#: Maps each placeholder of the help texts to its kind of candidates.
_PLACEHOLDER_KINDS = {
    "NAME": NAMES,
    "PROGRAM": NAMES,
    "SERVICE": NAMES,
    "CLIENT": NAMES,
    "KEY=VALUE": TAGS,
    "HOST": HOSTS,
}
_PLACEHOLDER_KINDS |= {"FILE": FILES, "DIR": FILES, "CMD": PROGRAMS}
#: The command and the option whose NAME placeholder is not a program's name.
_NON_PROGRAM_NAMES = ("key", "--node-name")


class Candidates(NamedTuple):
    """The possible completions of one word.

    `words` maps fixed candidates to their descriptions. `kind`, if set, names further candidates that must be looked
    up. `prefix`, such as `--output=`, goes before each candidate.
    """

    words: dict[str, str]
    kind: str = ""
    prefix: str = ""


def find(command: Command, before: Sequence[str], last: str) -> tuple[Candidates, Values]:
    """Return the candidates for the unfinished word `last`, and the parsed form of the arguments `before` it."""
    options = {name: option for option in all_options(command) for name in (option.name, option.short) if name}
    values, options_ended = Values({}, []), False
    rest = list(before)
    while rest:
        word = rest.pop(0)
        name, equals, value = word.partition("=")
        if options_ended or not word.startswith("-"):
            values.args.append(word)
            options_ended |= not command.mixed
        elif word == "--":
            options_ended = True
        elif option := options.get(name):
            if option.metavar and not option.optional and not equals:
                if not rest:
                    return _for_option(option), values
                value = rest.pop(0)
            values.put(option.name, value)
    name, equals, _ = last.partition("=")
    if equals and name in options and not options_ended:
        return _for_option(options[name])._replace(prefix=f"{name}="), values
    if not options_ended and (last.startswith("-") or not command.takes_args):
        return Candidates(
            {each.name: each.help for each in options.values() if each.many or not values.flag(each.name)}
        ), values
    return _for_argument(command, values.args), values


def _for_option(option: Option) -> Candidates:
    return (
        Candidates(dict.fromkeys(option.choices, ""))
        if option.choices
        else _for_placeholder(option.metavar, option.name)
    )


def _for_argument(command: Command, before: list[str]) -> Candidates:
    """Return the candidates for the next positional argument, from a usage line such as `list | use NAME`.

    The command's details may list each form in full, indented. Otherwise a bare subcommand is assumed to take the
    placeholders of the last form.
    """
    forms = [re.sub(r"\[(OPTIONS|--)\]", "", form).split() for form in command.usage.split(" | ")]
    if not before and len(forms) > 1:
        return Candidates({form[0]: "" for form in forms})
    listed = [line.strip().split("  ")[0].split() for line in command.details.splitlines() if line.startswith(" ")]
    matching = [form for form in listed + forms if form[:1] == before[:1] and (form[1:] or form in listed)]
    form = matching[0] if matching and len(forms) > 1 else forms[-1]
    if len(before) < len(form) and not form[len(before)].endswith("..."):
        return _for_placeholder(form[len(before)], command.name)
    if form and form[-1].endswith("..."):
        return Candidates({}, TAGS if "KEY=VALUE" in command.usage else FILES)
    return Candidates({})


def _for_placeholder(placeholder: str, owner: str) -> Candidates:
    """Return the candidates for a placeholder of the command or option `owner`. Lowercase parts are literals."""
    parts = re.findall(r"[\w=-]+", placeholder)
    literals = list(ENGINES) if placeholder == "ENGINE" else [part for part in parts if part.islower()]
    kind = next(
        (_PLACEHOLDER_KINDS[part] for part in parts if part in _PLACEHOLDER_KINDS and owner not in _NON_PROGRAM_NAMES),
        "",
    )
    return Candidates(dict.fromkeys(literals, ""), kind)
