"""What a version of AppSwitch offers, and how it answers command lines; argv[1]: where its package is.

In: JSON [{"argv": [word], "env": {name: value}}]. Out: {"commands": {name: {"options": {name: {...}}, "words", "wrong",
"mixed"}}, "settings": [name], "variables": [name], "played": [{"code", "out", "err"}]}.
"""

import json
import os
import re
import sys
import tempfile
from importlib import import_module
from pathlib import Path
from typing import Any

sys.path.insert(0, sys.argv[1])

from appswitch.cli import main

PACKAGE = "appswitch.cli.commands"


def accepted_options(found: Any) -> Any:
    """Return the options of a command and its subcommands."""
    return getattr(found, "accepted_options", found.options)


def command(name: str) -> dict[str, Any]:
    found = import_module(f"{PACKAGE}.{name}").COMMAND
    options = {}
    for option in accepted_options(found):
        options[option.name] = {key: getattr(option, key) for key in ("many", "short", "optional", "choices")}
        options[option.name]["value"] = bool(option.metavar)
    return {"options": options, "words": found.takes_args, "wrong": found.usage_exit_code, "mixed": found.mixed}


def variables(settings: list[str]) -> list[str]:
    texts = (path.read_text() for path in Path(sys.argv[1], "appswitch").rglob("*.py"))
    written = {name for text in texts for name in re.findall(r"\bAPPSWITCH_[A-Z]+(?:_[A-Z]+)*\b", text)}
    return sorted(written | {f"APPSWITCH_{name.upper().replace('-', '_')}" for name in settings})


def play(argv: list[str], env: dict[str, str]) -> dict[str, Any]:
    with tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as err:
        pid = os.fork()
        if pid == 0:
            os.dup2(out.fileno(), 1)
            os.dup2(err.fileno(), 2)
            sys.argv = ["appswitch", *argv]
            os.environ.update(env)
            code = 99  # an exception that nobody has caught
            try:
                code = main.main()
                sys.stdout.flush()
            finally:
                os._exit(code)
        _, status = os.waitpid(pid, 0)
        texts = []
        for file in (out, err):
            file.seek(0)
            texts.append(file.read().decode())
    return {"code": os.waitstatus_to_exitcode(status), "out": texts[0], "err": texts[1]}


settings = [
    option.name[2:]
    for option in accepted_options(import_module(f"{PACKAGE}.config").COMMAND)
    if option.name not in ("--config", "--output", "--run-dir")
]
found = {
    "commands": {name: command(name) for name in main.COMMANDS},
    "settings": settings,
    "variables": variables(settings),
    "played": [play(**step) for step in json.load(sys.stdin)],
}
json.dump(found, sys.stdout)
