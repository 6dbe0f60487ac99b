"""Parses a command line with argparse. The commands use it, and so does the switch on behalf of the compiled launcher.

It never prints or exits. argparse reads the options up to the next positional argument, and this module decides
whether more options may follow, because the rest may be another program's command line.
"""

import argparse
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress

from appswitch.util.text.command_line import HELP, Option, UnknownOption, UsageError, Values, either

#: Marks an option whose optional value is left out, so that argparse does not give it the next word. No argument can
#: contain a zero byte.
_NO_VALUE = "\0"

# No message of argparse is shown, so it need not load `locale` and search the disk for their translations.
vars(argparse)["_"] = str


class _Record(argparse.Action):
    """Checks one use of the option in `const`, and adds it to the `Values` in the namespace."""

    def __call__(self, _: object, namespace: argparse.Namespace, given: object, name: str | None = None) -> None:
        option: Option = self.const
        assert isinstance(given, list)
        value = given[0].removesuffix(f"={_NO_VALUE}") if given else ""
        if option.optional and not value:
            raise UsageError(f"{name}= needs a value: {name}={option.metavar}")
        if option.choices and not option.optional:
            if (choice := value.strip().lower()) not in option.choices:
                raise UsageError(f"{name} takes {either(option.choices)}, not {value!r}")
            value = choice
        if namespace.values.flag(option.name) and not option.many and option is not HELP:
            raise UsageError(f"{name} was given twice")
        namespace.values.put(option.name, value.removesuffix(_NO_VALUE))
        namespace.open_option = option if value == _NO_VALUE else None


class OptionParser:
    """The parser for a set of options."""

    def __init__(self, options: Iterable[Option]) -> None:
        self._options = {name: option for option in options for name in (option.name, option.short) if name}
        self._parser = argparse.ArgumentParser("appswitch", add_help=False, allow_abbrev=False, exit_on_error=False)
        group = self._parser.add_argument_group()  # the parser itself would load its formatter for each option
        for option in dict.fromkeys(self._options.values()):
            names = filter(None, (option.name, option.short))
            count = 1 if option.metavar else 0  # with an explicit count, a value may begin with a dash
            group.add_argument(*names, action=_Record, nargs=count, const=option, dest=argparse.SUPPRESS)
        group.add_argument("rest", nargs=argparse.REMAINDER)

    def parse(
        self,
        argv: Sequence[str],
        *,
        mixed: bool = False,
        starts_command: Callable[[list[str]], bool] = lambda words: False,
    ) -> Values | None:
        """Parse `argv`. Return None if help was requested. Raises UsageError.

        Options end at `--` or at the first positional argument. With `mixed`, they may follow positional arguments,
        until `starts_command` returns true for the positional arguments so far.
        """
        values, rest = Values({}, []), list(argv)
        while rest:
            rest = self._read_options(rest, values)
            if values.flag(HELP.name):
                return None
            if rest[:1] == ["--"]:
                del rest[0]
                values.words_after_dashes = len(rest)
                break
            if not mixed:
                break
            while rest and _is_positional(rest[0]):
                values.args.append(rest.pop(0))
                if starts_command(values.args):
                    values.args += rest
                    return values
        values.args += rest
        return values

    def _read_options(self, words: list[str], values: Values) -> list[str]:
        """Add the options at the start of `words` to `values`, and return the words that follow them."""
        end = words.index("--") if "--" in words else len(words)
        marked = [f"{word}={_NO_VALUE}" if self._is_optional(word) else word for word in words[:end]]
        try:
            found, unknown = self._parser.parse_known_args(marked, argparse.Namespace(values=values, open_option=None))
        except argparse.ArgumentError as error:
            option = self._options[str(error.argument_name).partition("/")[0]]
            name = option.short if option.short in words else option.name
            problem = f"needs a value: {name} {option.metavar}" if option.metavar else "takes no value"
            raise UsageError(f"{name} {problem}") from None
        rest = words[end - len(found.rest) :]
        if unknown:  # of a word such as -wide, argparse reports only what follows the known letters
            raise UnknownOption(next(word for word in words if word[:1] == "-" and word.endswith(unknown[0][1:])))
        if not rest or rest[0] == "--":
            return rest
        if not _is_positional(rest[0]):  # argparse takes a negative number, or a word with a space, for an argument
            raise UnknownOption(rest[0])
        if found.open_option and self._is_value(found.open_option, rest):
            values.all(found.open_option.name)[-1] = rest[0]
            return self._read_options(rest[1:], values)
        return rest

    def _is_optional(self, word: str) -> bool:
        return word in self._options and self._options[word].optional

    def _is_value(self, option: Option, rest: list[str]) -> bool:
        """Return whether the first of the words after an option is its optional value, and so not the program."""
        if option.detachable and "/" not in rest[0]:
            with suppress(UsageError):
                trial = Values({option.name: [""]}, [])
                return self._read_options(rest[1:], trial)[:1] == ["--"] and not trial.flag(HELP.name)
        return rest[0] in option.choices


def _is_positional(word: str) -> bool:
    return word == "-" or not word.startswith("-")
