"""Defines `Command`, the description of a command, and parses its arguments with `util.text.argument_parser`.

The module is small and avoids named tuples, because `appswitch run` waits for its import.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence

from appswitch.util.text.command_line import HELP as HELP
from appswitch.util.text.command_line import RUN_DIR as RUN_DIR
from appswitch.util.text.command_line import Option as Option
from appswitch.util.text.command_line import UnknownOption
from appswitch.util.text.command_line import UsageError as UsageError
from appswitch.util.text.command_line import Values as Values
from appswitch.util.text.command_line import either as either
lazy from appswitch.util.text.argument_parser import OptionParser
lazy from appswitch.util.text.similar import similar_names

#: The prefix of AppSwitch's environment variables.
VARIABLE_PREFIX = "APPSWITCH_"


class Command:
    """A command's help texts, options and main function. `usage` is the synopsis after the command's name.

    `takes_args` allows positional arguments. With `mixed`, options may follow them. `program_positions` maps a
    subcommand to the index of the argument that starts another program's command line, which ends the options.
    `option_groups` maps headings of the help to the names of their options, separated by spaces. `common_options`
    names those that `-h` shows, where it should not show them all. Only subcommands have `brief` and `examples`;
    those of other commands are in `main.COMMANDS` and `help.EXAMPLES`. `option_hints` maps options that only other
    tools have to what to do instead.
    """

    def __init__(
        self,
        name: str,
        usage: str,
        summary: str,
        options: tuple[Option, ...],
        main: Callable[[Values], int],
        details: str = "",
        takes_args: bool = False,
        usage_exit_code: int = 2,
        mixed: bool = True,
        program_positions: Mapping[str, int] | None = None,
        option_groups: Mapping[str, str] | None = None,
        brief: str = "",
        examples: tuple[str, ...] = (),
        common_options: str = "",
        option_hints: Mapping[str, str] | None = None,
    ) -> None:
        self.name, self.usage, self.summary, self.options, self.main = name, usage, summary, options, main
        self.details, self.takes_args, self.usage_exit_code = details, takes_args, usage_exit_code
        self.mixed, self.program_positions = takes_args and mixed, program_positions or {}
        self.option_groups, self.brief, self.examples = option_groups or {}, brief, examples
        self.common_options = common_options
        self.option_hints = option_hints or {}
        self.subcommands: dict[str, Command] = {}
        #: The options that the parser knows, which include those of all subcommands.
        self.accepted_options = options

    def set_subcommands(self, subcommands: Sequence[Command]) -> None:
        """Make these the subcommands, and accept their options."""
        self.subcommands = {each.name.removeprefix(f"{self.name} "): each for each in subcommands}
        by_name = {option.name: option for each in subcommands for option in each.options}
        self.accepted_options = tuple(by_name.values())

    def starts_command(self, args: list[str]) -> bool:
        """Return whether the last of the positional arguments so far starts another program's command line."""
        return self.program_positions.get(args[0]) == len(args) - 1

    def help_topic(self, argv: Sequence[str]) -> Command:
        """Return the command or subcommand whose help explains these arguments."""
        try:
            values = OptionParser(all_options(self.accepted_options)).parse(
                argv
            )  # stops at the first positional argument
        except UsageError:
            return self
        return self.subcommands.get(values.args[0], self) if values and values.args else self


SWITCH = Option("--switch", "WHICH", "system, which is root's, or own (default: own, if it is up)", ("system", "own"))
OUTPUT = Option("--output", "FORMAT", "table or json (default: table)", ("table", "json"), short="-o")


def all_options(declared: Sequence[Option]) -> tuple[Option, ...]:
    """Return the declared options and the implicit ones: --help, and --switch wherever --run-dir is accepted."""
    return (*declared, *([SWITCH] if RUN_DIR in declared else []), HELP)


def read(command: Command, argv: Sequence[str]) -> Values | None:
    """Parse a command's arguments. Return None if help was requested. Raises UsageError if they are invalid."""
    if not argv:
        return Values({}, [])
    options = all_options(command.accepted_options)
    named = {word.partition("=")[0] for word in argv}
    parser = OptionParser(
        option for option in options if option.short or option.name in named
    )  # each option takes time
    try:
        values = parser.parse(argv, mixed=command.mixed, starts_command=command.starts_command)
    except UnknownOption as error:
        if hint := command.option_hints.get(error.name) or command.option_hints.get(error.name[:2]):  # as in -p80:80
            raise UsageError(f"{error}: {hint}") from None
        if not error.name.startswith("--"):  # any single letter resembles some short option, so suggest none
            raise
        known = [name for option in options for name in (option.name, option.short) if name]
        raise UsageError(f"{error}{suggestion(error.name, known)}") from None
    if values is not None and values.args and not command.takes_args:
        raise UsageError(f"unexpected argument {values.args[0]!r}")
    return values


def suggestion(word: str, known: Iterable[str], prefix: str = "") -> str:
    """Return ` (did you mean …?)` if a known word resembles `word`, or else "". A common `prefix` is not compared."""

    by_suffix = {name.removeprefix(prefix).lower(): name for name in known}
    similar = similar_names(word.removeprefix(prefix)[:80].lower(), by_suffix)
    return f" (did you mean {by_suffix[similar[0]]}?)" if similar else ""
