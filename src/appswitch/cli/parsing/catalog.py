"""Describes a command for help and completion, without importing its module, which may load much of the switch.

`make generate` generates catalog.jsonl from each module's `COMMAND`. A line of that file is a JSON list of a
command's name and either its fields or one of its options, so that only the lines of one command need to be parsed.
"""

import json
import os
from collections.abc import Iterable, Iterator

from appswitch.cli.parsing.options import RUN_DIR, Command, Option, Values

PATH = f"{os.path.dirname(__file__)}/catalog.jsonl"
_COMMAND_FIELDS = (
    "usage",
    "summary",
    "details",
    "takes_args",
    "mixed",
    "program_positions",
    "option_groups",
    "common_options",
    "brief",
    "examples",
)


def describe(name: str) -> Command:
    """Return one of `main.COMMANDS` with its subcommands. It can be parsed and shown, but not run."""
    prefixes = (f'["{name}"', f'["{name} ')
    with open(PATH, encoding="utf-8") as file:
        rows = [json.loads(line) for line in file if line.startswith(prefixes)]
    options: dict[str, list[Option]] = {}
    commands = []
    for owner, kind, fields in rows:
        if kind == "option":
            option = Option(**fields)
            options.setdefault(owner, []).append(RUN_DIR if option.help == RUN_DIR.help else option)
        else:
            commands.append(Command(owner, options=tuple(options.get(owner, ())), main=_cannot_run, **fields))
    command, *subcommands = commands
    if subcommands:
        command.set_subcommands(subcommands)
    return command


def lines(commands: Iterable[Command]) -> Iterator[str]:
    """Yield the catalog's lines for commands and subcommands. The options of each come before its fields."""
    for command in commands:
        for option in command.options:
            given = {field: value for field, value in vars(option).items() if field in vars(RUN_DIR) and value}
            yield json.dumps([command.name, "option", given])
        yield json.dumps([command.name, "command", {field: getattr(command, field) for field in _COMMAND_FIELDS}])


def _cannot_run(values: Values) -> int:
    raise TypeError("the catalog only describes commands")
