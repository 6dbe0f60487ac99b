"""The command-line option parser. The commands use it, and so does the switch on behalf of the compiled launcher.

It is small and avoids named tuples, because every `appswitch run` waits for its import.
"""

lazy from collections.abc import Callable, Iterable, Sequence

lazy from appswitch.text import duration


class UsageError(Exception):
    """The command line is invalid. The message is one sentence."""


class UnknownOption(UsageError):
    def __init__(self, name: str) -> None:
        super().__init__(f"unknown option {name}")
        self.name = name


class Option:
    """An option's definition.

    Without a `metavar` it is a flag that takes no value. `choices` restricts its values. With `many` it may be
    repeated. With `optional` its value may be omitted, and can only be given after an equals sign.
    """

    def __init__(
        self,
        name: str,
        metavar: str = "",
        help: str = "",
        choices: tuple[str, ...] = (),
        many: bool = False,
        short: str = "",
        optional: bool = False,
    ) -> None:
        self.name, self.metavar, self.help, self.choices = name, metavar, help, choices
        self.many, self.short, self.optional = many, short, optional


class Values:
    """A parsed command line: the values of each option in order, and the positional arguments in `args`.

    `words_after_dashes` is the number of those that follow the `--` which has ended the options.
    """

    def __init__(self, by_option: dict[str, list[str]], args: list[str], words_after_dashes: int = 0) -> None:
        self._by_option, self.args = by_option, args
        self.words_after_dashes = words_after_dashes

    def flag(self, name: str) -> bool:
        """Return whether the option was given, with or without a value."""
        return name in self._by_option

    def given(self) -> list[str]:
        """Return the names of the options that were given."""
        return list(self._by_option)

    def one(self, name: str) -> str | None:
        """Return the option's last value, or None if it was not given."""
        return self._by_option[name][-1] if name in self._by_option else None

    def all(self, name: str) -> list[str]:
        return self._by_option.get(name, [])

    def seconds(self, name: str, default: float, maximum: float) -> float:
        """Return the value of an option that takes a duration. Raises UsageError if it is invalid."""

        given = self.one(name)
        try:
            return default if given is None else duration.parse(given, 0, maximum)
        except ValueError as error:
            raise UsageError(f"{name} {error}") from None

    def put(self, name: str, value: str) -> None:
        """Add a value as if it had been given on the command line."""
        self._by_option.setdefault(name, []).append(value)


RUN_DIR = Option("--run-dir", "DIR", "directory of the switch (default: $APPSWITCH_RUN_DIR, else your own switch's)")
HELP = Option("--help", "", "show a summary (-h), or the full help (--help)", short="-h")


def parse(
    options: Iterable[Option],
    argv: Sequence[str],
    *,
    mixed: bool = False,
    starts_command: Callable[[list[str]], bool] = lambda words: False,
) -> Values | None:
    """Parse `argv`. Return None if help was requested. Raises UsageError.

    Options end at `--` or at the first positional argument. With `mixed`, they may follow positional arguments, until
    `starts_command` returns true for the positional arguments so far.
    """
    known = {name: option for option in options for name in (option.name, option.short) if name}
    by_option: dict[str, list[str]] = {}
    rest, args = list(argv), []
    words_after_dashes = 0
    while rest:
        if not rest[0].startswith("-") or rest[0] == "-":
            if not mixed:
                break
            args.append(rest.pop(0))
            if starts_command(args):
                break
            continue
        arg = rest.pop(0)
        if arg == "--":
            words_after_dashes = len(rest)
            break
        if arg.startswith("--"):
            name, equals, value = arg.partition("=")
        elif arg[:2] in known and known[arg[:2]].metavar:  # -ojson
            name, equals, value = arg[:2], arg[2:], arg[2:]
        else:
            name, equals, value = arg, "", ""
        if (definition := known.get(name)) is None:
            raise UnknownOption(name)
        if definition is HELP:
            return None
        if definition.optional:
            if equals and not value:
                raise UsageError(f"{name}= needs a value: {name}={definition.metavar}")
        elif definition.metavar:
            if not equals:
                if not rest or rest[0] == "--":
                    raise UsageError(f"{name} needs a value: {name} {definition.metavar}")
                value = rest.pop(0)
            if definition.choices:
                given, value = value, value.strip().lower()
                if value not in definition.choices:
                    raise UsageError(f"{name} takes {either(definition.choices)}, not {given!r}")
        elif equals:
            raise UsageError(f"{name} takes no value")
        if definition.name in by_option and not definition.many:
            raise UsageError(f"{name} was given twice")
        by_option.setdefault(definition.name, []).append(value)
    args += rest
    return Values(by_option, args, words_after_dashes)


def either(choices: Sequence[str]) -> str:
    """Format the choices as "a, b or c"."""
    return f"{', '.join(choices[:-1])} or {choices[-1]}"
