"""`appswitch completion`: prints a shell's completion script, and computes the completions when that script asks.

Fixed candidates come from a command's options and usage line. Names, tags and hosts come from the running switch.
"""

import re
import signal
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from appswitch.cli import which_switch
from appswitch.cli.ask import ask
from appswitch.cli.main import COMMANDS, print_result
from appswitch.cli.parsing import catalog
from appswitch.cli.parsing.options import Command, Option, UsageError, Values, all_options, either
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ListMembers, ListPrograms, ListServices
from appswitch.model.apps import app_tags
lazy from appswitch.features.containers.engines.settings import ENGINES

SHELLS = ("bash", "zsh", "fish")
#: The longest time that a shell waits for the switch, in seconds.
_SWITCH_TIMEOUT = 10
#: Kinds of candidates that the switch must be asked for.
NAMES, TAGS, HOSTS = "names", "tags", "hosts"
#: Kinds of candidates that the shell completes itself.
FILES, PROGRAMS = "files", "programs"
#: Maps each placeholder of the help texts to its kind of candidates.
_PLACEHOLDER_KINDS = dict.fromkeys(("NAME", "PROGRAM", "SERVICE", "CLIENT"), NAMES)
_PLACEHOLDER_KINDS |= {"KEY=VALUE": TAGS, "HOST": HOSTS, "FILE": FILES, "DIR": FILES, "ARG": FILES, "CMD": PROGRAMS}
#: The commands and options whose NAME placeholder is not a program's name.
_NON_PROGRAM_NAMES = ("key use", "key remove", "app focus", "--node-name")


class Candidates(NamedTuple):
    """The possible completions of one word.

    `words` maps fixed candidates to their descriptions. `kind`, if set, names further candidates that must be looked
    up. `prefix`, such as `--output=`, goes before each candidate.
    """

    words: dict[str, str]
    kind: str = ""
    prefix: str = ""


def main(values: Values) -> int:
    if values.flag("--words"):
        signal.alarm(_SWITCH_TIMEOUT)  # SIGALRM terminates this process
        return print_result("\n".join(complete(values.args or [""])))
    if len(values.args) != 1 or (shell := Path(values.args[0]).name.lower()) not in SHELLS:
        raise UsageError(f"name the shell: {either(SHELLS)}")
    return print_result(script(shell).rstrip())


def script(shell: str) -> str:
    return (Path(__file__).parents[1] / f"parsing/shells/completion.{shell}").read_text()


def complete(args: list[str]) -> list[str]:
    """Return the lines for the completion script: the kind of completion, then any candidates.

    `args` are the words after `appswitch`. The last one is being completed.
    """
    *before, last = args
    matches = Candidates(COMMANDS if before in ([], ["help"]) else {})
    live: set[str] = set()
    if before and before[0] in COMMANDS:
        matches, values = _find_candidates(catalog.describe(before[0]), before[1:], last)
        if matches.kind in (FILES, PROGRAMS):
            return [matches.kind]
        if matches.kind:
            live = _live_candidates(matches.kind, values)
    return ["words"] + [
        f"{matches.prefix}{word}\t{description}".rstrip("\t")
        for word, description in (matches.words | dict.fromkeys(sorted(live), "")).items()
        if (matches.prefix + word).startswith(last) and word.isprintable()
    ]


def _find_candidates(command: Command, before: Sequence[str], last: str) -> tuple[Candidates, Values]:
    """Return the candidates for the unfinished word `last`, and the parsed form of the arguments `before` it."""
    accepted = all_options(command.accepted_options)
    options = {name: option for option in accepted for name in (option.name, option.short) if name}
    values, options_ended = Values({}, []), False
    rest = list(before)
    while rest:
        word = rest.pop(0)
        name, equals, value = word.partition("=")
        if options_ended or not word.startswith("-"):
            values.args.append(word)
            options_ended |= not command.mixed or command.starts_command(values.args)
        elif word == "--":
            options_ended = True
        elif option := options.get(name):
            if option.metavar and not option.optional and not equals:
                if not rest:
                    return _for_option(option), values
                value = rest.pop(0)
            elif rest and rest[0] in option.choices and not equals:
                value = rest.pop(0)
            values.put(option.name, value)
    name, equals, _ = last.partition("=")
    if equals and name in options and not options_ended:
        return _for_option(options[name])._replace(prefix=f"{name}="), values
    args = values.args
    if args and args[0] in command.subcommands:
        command, args = command.subcommands[args[0]], args[1:]
    if not options_ended and (last.startswith("-") or not command.takes_args):
        unused = [option for option in all_options(command.options) if option.many or not values.flag(option.name)]
        return Candidates({option.name: option.help for option in unused}), values
    if command.subcommands:
        return Candidates({} if args else {name: each.brief for name, each in command.subcommands.items()}), values
    return _for_argument(command, args), values


def _for_option(option: Option) -> Candidates:
    if option.choices:
        return Candidates(dict.fromkeys(option.choices, ""))
    return _for_placeholder(option.metavar, option.name)


def _for_argument(command: Command, before: list[str]) -> Candidates:
    """Return the candidates for the positional argument that follows the arguments `before`."""
    form = re.sub(r"\[(OPTIONS|--)\]", "", command.usage).replace(" | ", "|").replace(" ...", "...").split()
    if len(before) < len(form):
        return _for_placeholder(form[len(before)], command.name)
    return _for_placeholder(form[-1], command.name) if form and "..." in form[-1] else Candidates({})


def _for_placeholder(placeholder: str, owner: str) -> Candidates:
    """Return the candidates for a placeholder of the command or option `owner`. Lowercase parts are literals."""
    if placeholder == "ENGINE":
        return Candidates(dict.fromkeys(ENGINES, ""))
    parts = re.findall(r"[\w=-]+", placeholder)
    literals = [part for part in parts if part.islower()]
    kinds = [_PLACEHOLDER_KINDS[part] for part in parts if part in _PLACEHOLDER_KINDS]
    return Candidates(dict.fromkeys(literals, ""), kinds[0] if kinds and owner not in _NON_PROGRAM_NAMES else "")


def _live_candidates(kind: str, values: Values) -> set[str]:
    """Ask the switch for the current names, tags or hosts. Return an empty set if no switch is up."""
    try:
        which_switch.choose("completion", values)
        queries = [ListMembers()] if kind == HOSTS else [ListPrograms(), ListServices()]
        rows = [row for query in queries for row in ask(values, query)]
    except SwitchError, UsageError:
        return set()
    if kind == TAGS:
        return {tag for row in rows for tag in row["tags"]}
    return {word for row in rows for word in (row["name"], app_tags.row_label(row)) if word}


COMMAND = Command(
    "completion",
    " | ".join(SHELLS),
    "Print a shell completion script for commands, options, and the names and tags of running programs.",
    (Option("--words", "", "used by the scripts: print the completions of the words after --"),),
    main,
    """
The packages install the scripts. Otherwise add a line to the shell's start-up file:

    source <(appswitch completion bash)  # ~/.bashrc
    source <(appswitch completion zsh)   # ~/.zshrc, after compinit
    appswitch completion fish | source   # ~/.config/fish/config.fish""",
    takes_args=True,
    common_options="--help",  # only the scripts use --words
)
