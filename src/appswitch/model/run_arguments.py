"""Turns the arguments of `appswitch run` into a `ProgramSpec`: for the command, and for the compiled launcher."""

from __future__ import annotations

from typing import Any

from appswitch.model.program_spec import FIELDS, Field, ProgramSpec, Repeated
from appswitch.text.command_line import Option, UsageError, Values

_MAX_COMMAND_LENGTH = 4096


def _option(field: Field[Any]) -> Option:
    many, optional = isinstance(field, Repeated), field is ProgramSpec.hostname
    return Option(field.flag, field.metavar, field.help, field.choices, many, optional=optional)


#: Those that describe the program.
OPTIONS = tuple(map(_option, FIELDS))


def spec_of(values: Values) -> ProgramSpec:
    given = {field: (values.all if isinstance(field, Repeated) else values.one)(field.flag) for field in FIELDS}
    return ProgramSpec({**given, ProgramSpec.hostname: _hostname(values)})


def health_command(spec: ProgramSpec) -> str | None:
    """The COMMAND of --health cmd:COMMAND."""
    kind, _, command = (spec.health or "").strip().partition(":")
    return command if kind.lower() == "cmd" else None


def _hostname(values: Values) -> str | None:
    """The program's own, if it is to have one. UsageError when it is not said which."""
    given = values.one("--hostname")
    if given != "":
        return given
    name = values.one("--name")
    if name is None:
        raise UsageError("--hostname defaults to the program's name: give --name, or --hostname=NAME")
    return name


def shortened(argv: list[str]) -> list[str]:
    """Return the start of a command line, for `appswitch ps`."""
    room, shown = _MAX_COMMAND_LENGTH, []
    for word in argv:
        shown.append(word[:room])
        room -= len(word) + 1
        if room <= 0:
            break
    return shown
