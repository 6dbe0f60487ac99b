"""`appswitch completion`: prints a shell's completion script, and computes the completions when that script asks."""

from __future__ import annotations

import signal
from importlib import import_module
from pathlib import Path

from appswitch.cli import candidates, which_switch
from appswitch.cli.ask import ask
from appswitch.cli.candidates import FILES, HOSTS, PROGRAMS, TAGS, Candidates
from appswitch.cli.main import COMMANDS, print_result
from appswitch.cli.options import Command, Option, UsageError, Values, either
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ListMembers, ListPrograms, ListServices
from appswitch.model import app_tags

SHELLS = ("bash", "zsh", "fish")
#: The longest time that a shell waits for the switch, in seconds.
_SWITCH_TIMEOUT = 10


def main(values: Values) -> int:
    if values.flag("--words"):
        signal.alarm(_SWITCH_TIMEOUT)  # SIGALRM terminates this process
        return print_result("\n".join(complete(values.args or [""])))
    if len(values.args) != 1 or (shell := Path(values.args[0]).name.lower()) not in SHELLS:
        raise UsageError(f"name the shell: {either(SHELLS)}")
    return print_result(script(shell).rstrip())


def script(shell: str) -> str:
    return (Path(__file__).parent / f"shells/completion.{shell}").read_text()


def complete(args: list[str]) -> list[str]:
    """Return the lines for the completion script: the kind of completion, then any candidates.

    `args` are the words after `appswitch`. The last one is being completed.
    """
    *before, last = args
    matches, live = Candidates(COMMANDS if before in ([], ["help"]) else {}), set[str]()
    if before and before[0] in COMMANDS:
        matches, values = candidates.find(import_module(f"{__package__}.{before[0]}").COMMAND, before[1:], last)
        if matches.kind in (FILES, PROGRAMS):
            return [matches.kind]
        if matches.kind:
            live = _live_candidates(matches.kind, values)
    return ["words"] + [
        f"{matches.prefix}{word}\t{description}".rstrip("\t")
        for word, description in (matches.words | dict.fromkeys(sorted(live), "")).items()
        if (matches.prefix + word).startswith(last) and word.isprintable()
    ]


def _live_candidates(kind: str, values: Values) -> set[str]:
    """Ask the switch for the current names, tags or hosts. Return an empty set if no switch is up."""
    try:
        which_switch.choose("completion", values)
        queries = [ListMembers()] if kind == HOSTS else [ListPrograms(), ListServices()]
        rows = [row for query in queries for row in ask(values, query)]
    except (SwitchError, UsageError):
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
    mixed=True,
)
