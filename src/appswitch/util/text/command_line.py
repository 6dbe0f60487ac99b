"""Declares options, and holds their values. `argument_parser` reads those from a command line.

It is small and avoids named tuples, because every `appswitch run` waits for its import.
"""

lazy from collections.abc import Sequence

lazy from appswitch.util.text import duration


class UsageError(Exception):
    """The command line is invalid. The message is one sentence."""


class UnknownOption(UsageError):
    def __init__(self, word: str) -> None:
        self.name = word.partition("=")[0] if word.startswith("--") else word
        super().__init__(f"unknown option {self.name}")


class Option:
    """An option's definition.

    Without a `metavar` it is a flag that takes no value. `choices` restricts its values. With `many` it may be
    repeated. With `optional` its value may be omitted. The next word then is that value only if it is one of the
    `choices`, or if the option is `detachable`, the word is no path, and only options stand between it and `--`.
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
        detachable: bool = False,
    ) -> None:
        self.name, self.metavar, self.help, self.choices = name, metavar, help, choices
        self.many, self.short, self.optional, self.detachable = many, short, optional, detachable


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


def either(choices: Sequence[str]) -> str:
    """Format the choices as "a, b or c"."""
    return f"{', '.join(choices[:-1])} or {choices[-1]}"
