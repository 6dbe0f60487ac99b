"""Command lines: what a command takes, and reading it.

Small, and without named tuples, because `appswitch run` waits for its import.
"""

from collections.abc import Callable, Iterable, Sequence

from appswitch.text.command_line import HELP as HELP
from appswitch.text.command_line import RUN_DIR as RUN_DIR
from appswitch.text.command_line import RUN_DIR_HELP as RUN_DIR_HELP
from appswitch.text.command_line import Option as Option
from appswitch.text.command_line import UnknownOption, parse
from appswitch.text.command_line import UsageError as UsageError
from appswitch.text.command_line import Values as Values
from appswitch.text.command_line import either as either

#: What the names of AppSwitch's variables in the environment begin with.
VARIABLES = "APPSWITCH_"


class Command:
    """`usage` is what follows the command's name; `words`: whether words may follow the options.

    `mixed`: whether options may follow words, too. `starts_command`: whether the last of the words so far begins
    another program's command line, which ends the options.
    """

    def __init__(
        self,
        name: str,
        usage: str,
        summary: str,
        options: tuple[Option, ...],
        main: Callable[[Values], int],
        details: str = "",
        words: bool = False,
        # Exit code for a wrong command line.
        wrong: int = 2,
        mixed: bool = False,
        starts_command: Callable[[list[str]], bool] = lambda words: False,
    ) -> None:
        self.name, self.usage, self.summary, self.options, self.main = name, usage, summary, options, main
        self.details, self.words, self.wrong, self.mixed = details, words, wrong, mixed
        self.starts_command = starts_command


SWITCH = Option("--switch", "WHICH", "system, which is root's, or own (default: own, if it is up)", ("system", "own"))
OUTPUT = Option("--output", "FORMAT", "table or json (default: table)", ("table", "json"), short="-o")


def all_options(command: Command) -> tuple[Option, ...]:
    """Its own options, and those that come by themselves."""
    return (*command.options, *([SWITCH] if RUN_DIR in command.options else []), HELP)


def read(command: Command, argv: Sequence[str]) -> Values | None:
    """The command line's values; None when help was asked for. UsageError when it is wrong.

    Options end at the first other word (unless the command takes them mixed), or at `--`.
    """
    options = all_options(command)
    try:
        values = parse(options, argv, mixed=command.mixed, starts_command=command.starts_command)
    except UnknownOption as error:
        if not error.name.startswith("--"):  # any letter is like some short option
            raise
        known = [name for option in options for name in (option.name, option.short) if name]
        raise UsageError(f"{error}{suggestion(error.name, known)}") from None
    if values is not None and values.words and not command.words:
        raise UsageError(f"unexpected argument {values.words[0]!r}")
    return values


def suggestion(word: str, known: Iterable[str], prefix: str = "") -> str:
    """` (did you mean …?)` if one of the known words is like it, else nothing; `prefix`: what all begin with."""
    from appswitch.text.similar import similar_names  # only mistakes should pay for importing difflib

    rests = {name.removeprefix(prefix).lower(): name for name in known}
    like = similar_names(word.removeprefix(prefix)[:80].lower(), rests)
    return f" (did you mean {rests[like[0]]}?)" if like else ""


def option_rows(command: Command) -> list[tuple[str, str]]:
    """How each option is written, and what it does."""
    shown = []
    for option in all_options(command):
        names = f"{option.short}, {option.name}" if option.short else option.name
        value = f"[={option.metavar}]" if option.optional else f" {option.metavar}"
        shown.append((f"{names}{value}".rstrip(), option.help + (" (repeatable)" if option.many else "")))
    return shown
