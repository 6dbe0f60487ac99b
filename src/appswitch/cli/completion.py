"""`appswitch completion`: the scripts for shells, and the answers that they ask for at each Tab."""

from __future__ import annotations

import signal
from importlib import import_module
from pathlib import Path

from appswitch.cli import candidates, which_switch
from appswitch.cli.ask import ask
from appswitch.cli.candidates import FILES, HOSTS, PROGRAMS, TAGS, Candidates
from appswitch.cli.main import COMMANDS, show
from appswitch.cli.options import Command, Option, UsageError, Values, either
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ListMembers, ListPrograms, ListServices
from appswitch.model import app_tags

SHELLS = ("bash", "zsh", "fish")
#: Seconds that a shell waits for the switch at most.
_PATIENCE = 10


def main(values: Values) -> int:
    if values.flag("--words"):
        signal.alarm(_PATIENCE)  # it ends this process
        return show("\n".join(answer(values.words or [""])))
    if len(values.words) != 1 or (shell := Path(values.words[0]).name.lower()) not in SHELLS:
        raise UsageError(f"name the shell: {either(SHELLS)}")
    return show(script(shell).rstrip())


def script(shell: str) -> str:
    return (Path(__file__).parent / f"shells/completion.{shell}").read_text()


def answer(words: list[str]) -> list[str]:
    """The lines for a shell; `words` follow `appswitch`, and the last one is not finished."""
    *before, last = words
    found, live = Candidates(COMMANDS if before in ([], ["help"]) else {}), set[str]()
    if before and before[0] in COMMANDS:
        found, given = candidates.find(import_module(f"{__package__}.{before[0]}").COMMAND, before[1:], last)
        if found.kind in (FILES, PROGRAMS):
            return [found.kind]
        if found.kind:
            live = _live(found.kind, given)
    return ["words"] + [
        f"{found.prefix}{word}\t{description}".rstrip("\t")
        for word, description in (found.words | dict.fromkeys(sorted(live), "")).items()
        if (found.prefix + word).startswith(last) and word.isprintable()
    ]


def _live(kind: str, given: Values) -> set[str]:
    """Nothing when no switch is up."""
    try:
        which_switch.choose("completion", given)
        queries = [ListMembers()] if kind == HOSTS else [ListPrograms(), ListServices()]
        rows = [row for query in queries for row in ask(given, query)]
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
    words=True,
    mixed=True,
)
