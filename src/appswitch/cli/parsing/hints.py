"""Words the messages for a mistaken command line, and suggests what the user may have meant."""

import os
import shlex
import shutil
from collections.abc import Collection, Sequence

from appswitch.cli.commands import load
from appswitch.cli.parsing import options
from appswitch.cli.parsing.options import Command, Option, UsageError, Values

#: Maps command names from other tools to their equivalents here.
_SYNONYMS = {
    "start": "up",
    "exec": "run",
    "list": "ps",
    "ls": "ps",
    "info": "status",
    "nodes": "members",
    "dig": "resolve",
    "lookup": "resolve",
    "compose": "app",
}
#: The commands that `appswitch app` has too, with what they do there.
_APP_PURPOSES = {
    "up": "to start an application",
    "down": "to stop an application",
    "logs": "for an application's output",
    "ps": "for an application's parts",
}
_MAX_QUOTED_LENGTH = 80


def unknown_command_message(argv: Sequence[str], commands: Collection[str]) -> str:
    """Return the message for a command line whose first word is none of `commands`."""
    word, command = argv[0], next((word for word in argv if word in commands), None)
    if word.startswith("-") and command:
        hint = f" (options come after the command, as in `appswitch {command} {word} …`)"
    elif word in _SYNONYMS:
        hint = f" (did you mean {_SYNONYMS[word]}?)"
    elif word in load("app").subcommands:
        hint = f" (did you mean `appswitch app {word}`?)"
    else:
        hint = options.suggestion(word, commands)
    return f"unknown command {word!r}{hint}: see `appswitch --help`"


def usage_message(command: Command, argv: Sequence[str], error: UsageError) -> str:
    """Return the message for an error in a command's arguments `argv`, with a pointer to the right help or command."""
    help_pointer = f"see `appswitch {command.help_topic(argv).name} --help`"
    if command.name in _APP_PURPOSES and _suits_only_app(command, argv):
        line = shlex.join([command.name, *argv])
        line = line if len(line) <= _MAX_QUOTED_LENGTH else command.name
        return f"{error}: {_APP_PURPOSES[command.name]}, use `appswitch app {line}`; otherwise {help_pointer}"
    return f"{error}; {help_pointer}"


def missing_program_hint(values: Values, declared: Sequence[Option]) -> str:
    """Return ": ADVICE" if the program of `run` was not found because of a common mistake, or else ""."""
    argv = values.args
    program = argv[0]
    words = program.split()
    variable, equals, _ = program.partition("=")
    is_assignment = bool(equals) and variable.isidentifier()
    if is_assignment and (len(argv) > 1 or len(words) == 1):
        return f": to set a variable, put it before `appswitch run`, or use `-- env {variable}=… CMD`"
    # A path with a space in it is no quoted command.
    if (
        len(words) > 1
        and not os.path.exists(program)
        and (is_assignment or "/" not in words[0] or shutil.which(words[0]))
    ):
        return ": leave out the quotes around the command, or use `-- sh -c '…'` if it needs a shell"
    last_option = values.given()[-1:] if not values.words_after_dashes else []
    for option in declared:
        if option.optional and [option.name] == last_option and not values.one(option.name) and len(argv) > 1:
            return f": if that is the value of {option.name}, write {option.name}={shlex.quote(program)}"
    return ": options go before the program" if "--" in argv and "/" not in program else ""


def _suits_only_app(command: Command, argv: Sequence[str]) -> bool:
    """Return whether the command cannot parse these arguments, while the subcommand of `app` of that name can."""
    return not _parses(command, argv) and _parses(load("app").subcommands[command.name], argv)


def _parses(command: Command, argv: Sequence[str]) -> bool:
    try:
        options.read(command, argv)
    except UsageError:
        return False
    return True
