"""The option parser. Commands use it, and so does the switch, for the compiled launcher.

Small, and without named tuples, because `appswitch run` waits for its import.
"""

from collections.abc import Callable, Iterable, Sequence

RUN_DIR_HELP = "directory of the switch (default: $APPSWITCH_RUN_DIR, else your own switch's)"


class UsageError(Exception):
    """The command line is wrong; one sentence."""


class UnknownOption(UsageError):
    def __init__(self, name: str) -> None:
        super().__init__(f"unknown option {name}")
        self.name = name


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

    def __init__(self, found: dict[str, list[str]], args: list[str]) -> None:
        self._found, self.args = found, args

    def flag(self, name: str) -> bool:
        return name in self._found

    def one(self, name: str) -> str | None:
        """The last value given."""
        return self._found[name][-1] if name in self._found else None

    def all(self, name: str) -> list[str]:
        return self._found.get(name, [])

    def seconds(self, name: str, default: float, maximum: float) -> float:
        """The value of an option that takes a duration. Raises UsageError if it is invalid."""
        from appswitch.text import duration  # `run` does not need it

        given = self.one(name)
        try:
            return default if given is None else duration.parse(given, 0, maximum)
        except ValueError as error:
            raise UsageError(f"{name} {error}") from None

    def put(self, name: str, value: str) -> None:
        """As if it had been given, too."""
        self._found.setdefault(name, []).append(value)


RUN_DIR = Option("--run-dir", "DIR", RUN_DIR_HELP)
HELP = Option("--help", "", "show this help", short="-h")


def parse(
    options: Iterable[Option],
    argv: Sequence[str],
    *,
    mixed: bool = False,
    starts_command: Callable[[list[str]], bool] = lambda words: False,
) -> Values | None:
    """Returns None if help was asked for. Raises UsageError.

    Options end at `--`, or at the first other word unless they may be `mixed` with words; then also at one
    that `starts_command`.
    """
    known = {}
    for option in options:
        known[option.name] = option
        if option.short:
            known[option.short] = option
    found: dict[str, list[str]] = {}
    rest, args = list(argv), []
    while rest:
        if not rest[0].startswith("-") or rest[0] == "-":
            if not mixed:
                break
            args.append(rest.pop(0))
            if starts_command(args):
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
            raise UnknownOption(name)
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
    args += rest
    return Values(found, args)


def either(choices: Sequence[str]) -> str:
    return f"{', '.join(choices[:-1])} or {choices[-1]}"
