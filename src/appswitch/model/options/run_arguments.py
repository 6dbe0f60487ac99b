"""Turns the arguments of `appswitch run` into a `ProgramSpec`, for the Python command and for the compiled launcher."""

from typing import Any

from appswitch.model.options import epoll_trap
from appswitch.model.options.fields import Field, Flag, Repeated, When
from appswitch.model.options.program_spec import FIELDS, ProgramSpec
from appswitch.util.text.command_line import Option, UsageError, Values

_MAX_COMMAND_LENGTH = 4096


def _option(field: Field[Any]) -> Option:
    many, detachable = isinstance(field, Repeated), field is ProgramSpec.hostname
    optional = detachable or isinstance(field, When)
    return Option(field.flag, field.metavar, field.help, field.choices, many, optional=optional, detachable=detachable)


#: The options of `run` that describe the program.
OPTIONS = tuple(map(_option, FIELDS))


def spec_of(values: Values) -> ProgramSpec:
    given = {field: _given(field, values) for field in FIELDS}
    # The switch decides only if it is asked to.
    if given[ProgramSpec.trap_epoll] is None and epoll_trap.is_tested(values.args):
        given[ProgramSpec.trap_epoll] = ProgramSpec.trap_epoll.default
    return ProgramSpec({**given, ProgramSpec.hostname: _hostname(values)})


def _given(field: Field[Any], values: Values) -> object:
    if isinstance(field, Flag):
        return values.flag(field.flag) or None
    return values.all(field.flag) if isinstance(field, Repeated) else values.one(field.flag)


def health_command(spec: ProgramSpec) -> str | None:
    """Return the COMMAND of --health cmd:COMMAND, or None for any other check."""
    kind, _, command = (spec.health or "").strip().partition(":")
    return command if kind.lower() == "cmd" else None


def reports_health(spec: ProgramSpec) -> bool:
    """Return whether the program's check is `health.REPORTED`. That module is slow to import."""
    return spec.health == "reported"


def _hostname(values: Values) -> str | None:
    """Return the program's own hostname, if any. Raises UsageError for a bare --hostname without --name."""
    given = values.one("--hostname")
    if given != "":
        return given
    if (name := values.one("--name")) is None:
        raise UsageError("--hostname defaults to the program's name: give --name, or --hostname=NAME")
    return name


def shortened(argv: list[str]) -> list[str]:
    """Return the start of a command line, for `appswitch ps`."""
    remaining, result = _MAX_COMMAND_LENGTH, []
    for arg in argv:
        result.append(arg[:remaining])
        remaining -= len(arg) + 1
        if remaining <= 0:
            break
    return result
