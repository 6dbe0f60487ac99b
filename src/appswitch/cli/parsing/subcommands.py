"""Defines commands that have subcommands, such as `appswitch app up`.

One `Subcommand` declares the parsing, the help, the man page and the completion. Options may come before the
subcommand's name, so options of one name must have the same form in all subcommands. Their descriptions may differ.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from appswitch.cli.parsing.options import Command, Option, UsageError, Values, all_options, either, suggestion


class Subcommand(NamedTuple):
    """The declaration of one subcommand.

    `arguments` is the synopsis of its positional arguments, such as `FILE [NAME]...`, and determines how many it takes.
    `brief` is its line in the parent's help. `run` gets the options and the arguments after the subcommand's name.
    `examples` are the words after that name. The other fields are as in `Command`.
    """

    name: str
    arguments: str
    brief: str
    run: Callable[[Values, list[str]], int]
    summary: str
    options: tuple[Option, ...] = ()
    examples: tuple[str, ...] = ("",)
    details: str = ""
    option_groups: Mapping[str, str] = {}
    common_options: str = ""


class ParentCommand(Command):
    """A command whose first argument names a subcommand.

    All subcommands take `shared_options`. `default` is the subcommand that runs if none is named. `hints` maps a
    mistaken subcommand to the right one, or a misplaced option to advice. `main` replaces the plain dispatch.
    """

    def __init__(
        self,
        name: str,
        summary: str,
        subcommands: Sequence[Subcommand],
        shared_options: tuple[Option, ...] = (),
        details: str = "",
        *,
        default: str = "",
        hints: Mapping[str, str] | None = None,
        main: Callable[[Values], int] | None = None,
        program_positions: Mapping[str, int] | None = None,
    ) -> None:
        self._declared = {subcommand.name: subcommand for subcommand in subcommands}
        self._default = default
        self._hints = hints or {}
        super().__init__(
            name,
            "[COMMAND] [OPTIONS]" if default else "COMMAND [OPTIONS]",
            summary,
            (*(self._declared[default].options if default else ()), *shared_options),
            main or self.dispatch,
            details,
            takes_args=True,
            program_positions=program_positions,
        )
        self.set_subcommands([self._as_command(each, shared_options) for each in subcommands])

    def dispatch(self, values: Values) -> int:
        """Run the chosen subcommand, and return its exit code."""
        subcommand, args = self.resolve(values)
        return subcommand.run(values, args)

    def resolve(self, values: Values) -> tuple[Subcommand, list[str]]:
        """Return the chosen subcommand and its arguments. Raises UsageError if those or the options do not suit it."""
        name, *args = values.args or [self._default]
        if name not in self._declared:
            hint = f" (did you mean {self._hints[name]}?)" if self._hints.get(name) in self._declared else ""
            hint = hint or suggestion(name, self._declared)
            problem = f"unknown subcommand {name[:80]!r}{hint}" if values.args else "missing subcommand"
            raise UsageError(f"{problem}: use {_listed(list(self._declared))}")
        subcommand = self._declared[name]
        self._check_options(subcommand, values)
        required, maximum = argument_limits(subcommand.arguments)
        if len(args) < len(required):
            raise UsageError(f"missing {required[len(args)]}: write {self.name} {name} {subcommand.arguments}")
        if maximum is not None and len(args) > maximum:
            raise UsageError(f"unexpected argument {args[maximum][:80]!r}")
        return subcommand, args

    def _check_options(self, subcommand: Subcommand, values: Values) -> None:
        for option in all_options(self.accepted_options):
            if values.flag(option.name) and not _takes(self.subcommands[subcommand.name], option.name):
                takers = [name for name, command in self.subcommands.items() if _takes(command, option.name)]
                hint = None if subcommand.name in self.program_positions else self._hints.get(option.name)
                if hint is None and "CMD" in subcommand.arguments:
                    hint = "write -- before the command"
                raise UsageError(f"{option.name} applies only to {', '.join(takers)}{f'; {hint}' if hint else ''}")

    def _as_command(self, subcommand: Subcommand, shared_options: tuple[Option, ...]) -> Command:
        """Return the subcommand in the form that the help, the man pages and the completion read."""
        options = (*subcommand.options, *shared_options)
        return Command(
            f"{self.name} {subcommand.name}",
            f"{'[OPTIONS]' if options else ''} {subcommand.arguments}".strip(),
            subcommand.summary,
            options,
            self.main,
            subcommand.details,
            takes_args=bool(subcommand.arguments),
            option_groups=subcommand.option_groups,
            common_options=subcommand.common_options,
            brief=subcommand.brief + (" (default)" if subcommand.name == self._default else ""),
            examples=subcommand.examples,
        )


def argument_limits(synopsis: str) -> tuple[list[str], int | None]:
    """Return the required arguments of a synopsis, and the largest number of arguments, or None for no limit."""
    words = synopsis.replace("[--]", "").split()
    required = [re.sub(r"\[.*|\.\.\.", "", word) for word in words if not word.startswith("[")]
    return required, None if "..." in synopsis else len(words)


def _takes(command: Command, option_name: str) -> bool:
    return any(option.name == option_name for option in all_options(command.options))


def _listed(names: Sequence[str]) -> str:
    return either(names) if len(names) > 1 else names[0]
