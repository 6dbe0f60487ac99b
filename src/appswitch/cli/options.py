"""Command lines: what a command takes, and reading it.

Small, and without named tuples, because `appswitch run` waits for its import.
"""

from collections.abc import Callable, Iterable, Sequence

#: What the names of AppSwitch's variables in the environment begin with.
VARIABLES = "APPSWITCH_"
RUN_DIR_HELP = "directory of the switch (default: $APPSWITCH_RUN_DIR, else your own switch's)"


class UsageError(Exception):
    """The command line is wrong; one sentence."""


class Option:
    """`metavar` empty: a flag without value. `choices`: the only values; `many`: may be given several times."""

    def __init__(
        self,
        name: str,
        metavar: str = "",
        help: str = "",
        choices: tuple[str, ...] = (),
        many: bool = False,
        short: str = "",
        # The value may be left out; it is given after an equals sign only.
        optional: bool = False,
    ) -> None:
        self.name, self.metavar, self.help, self.choices = name, metavar, help, choices
        self.many, self.short, self.optional = many, short, optional


class Values:
    """What was given: the values of each option in order, and the words after the options."""

    def __init__(self, found: dict[str, list[str]], words: list[str]) -> None:
        self._found, self.words = found, words

    def flag(self, name: str) -> bool:
        return name in self._found

    def one(self, name: str) -> str | None:
        """The last value given."""
        return self._found[name][-1] if name in self._found else None

    def all(self, name: str) -> list[str]:
        return self._found.get(name, [])

    def seconds(self, name: str, default: float, maximum: float) -> float:
        """The value of an option that takes a duration. Raises UsageError if it is invalid."""
        from appswitch.model import duration  # `run` does not need it

        given = self.one(name)
        try:
            return default if given is None else duration.parse(given, 0, maximum)
        except ValueError as error:
            raise UsageError(f"{name} {error}") from None

    def put(self, name: str, value: str) -> None:
        """As if it had been given, too."""
        self._found.setdefault(name, []).append(value)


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


RUN_DIR = Option("--run-dir", "DIR", RUN_DIR_HELP)
SWITCH = Option("--switch", "WHICH", "system, which is root's, or own (default: own, if it is up)", ("system", "own"))
OUTPUT = Option("--output", "FORMAT", "table or json (default: table)", ("table", "json"), short="-o")
HELP = Option("--help", "", "show this help", short="-h")


def all_options(command: Command) -> tuple[Option, ...]:
    """Its own options, and those that come by themselves."""
    return (*command.options, *([SWITCH] if RUN_DIR in command.options else []), HELP)


def read(command: Command, argv: Sequence[str]) -> Values | None:
    """The command line's values; None when help was asked for. UsageError when it is wrong.

    Options end at the first other word (unless the command takes them mixed), or at `--`.
    """
    known = {}
    for option in all_options(command):
        known[option.name] = option
        if option.short:
            known[option.short] = option
    found: dict[str, list[str]] = {}
    rest, words = list(argv), []
    while rest:
        if not rest[0].startswith("-") or rest[0] == "-":
            if not command.mixed:
                break
            words.append(rest.pop(0))
            if command.starts_command(words):
                break
            continue
        word = rest.pop(0)
        if word == "--":
            break
        if word.startswith("--"):
            name, equals, value = word.partition("=")
        elif word[:2] in known and known[word[:2]].metavar:  # -ojson
            name, equals, value = word[:2], word[2:], word[2:]
        else:
            name, equals, value = word, "", ""
        wanted = known.get(name)
        if wanted is None:
            hint = suggestion(name, known) if name.startswith("--") else ""  # any letter is like some short option
            raise UsageError(f"unknown option {name}{hint}")
        if wanted is HELP:
            return None
        if wanted.optional:
            if equals and not value:
                raise UsageError(f"{name}= needs a value: {name}={wanted.metavar}")
        elif wanted.metavar:
            if not equals:
                if not rest or rest[0] == "--":
                    raise UsageError(f"{name} needs a value: {name} {wanted.metavar}")
                value = rest.pop(0)
            if wanted.choices:
                given, value = value, value.strip().lower()
                if value not in wanted.choices:
                    raise UsageError(f"{name} takes {either(wanted.choices)}, not {given!r}")
        elif equals:
            raise UsageError(f"{name} takes no value")
        if wanted.name in found and not wanted.many:
            raise UsageError(f"{name} was given twice")
        found.setdefault(wanted.name, []).append(value)
    words += rest
    if words and not command.words:
        raise UsageError(f"unexpected argument {words[0]!r}")
    return Values(found, words)


def suggestion(word: str, known: Iterable[str], prefix: str = "") -> str:
    """` (did you mean …?)` if one of the known words is like it, else nothing; `prefix`: what all begin with."""
    from appswitch.model.similar import similar_names  # only mistakes should pay for importing difflib

    rests = {name.removeprefix(prefix).lower(): name for name in known}
    like = similar_names(word.removeprefix(prefix)[:80].lower(), rests)
    return f" (did you mean {rests[like[0]]}?)" if like else ""


def either(choices: Sequence[str]) -> str:
    return f"{', '.join(choices[:-1])} or {choices[-1]}"


def option_rows(command: Command) -> list[tuple[str, str]]:
    """How each option is written, and what it does."""
    shown = []
    for option in all_options(command):
        names = f"{option.short}, {option.name}" if option.short else option.name
        value = f"[={option.metavar}]" if option.optional else f" {option.metavar}"
        shown.append((f"{names}{value}".rstrip(), option.help + (" (repeatable)" if option.many else "")))
    return shown
