"""`appswitch app env`: prints the variables with which a plain terminal's `docker` acts on a copy."""

import json
import os
import shlex

from appswitch.app.copy import docker, planning
from appswitch.app.copy.locate import Locator
from appswitch.app.plan import APP_VARIABLE
from appswitch.cli.commands.app import arguments
from appswitch.cli.main import print_status
from appswitch.cli.parsing.options import Values
from appswitch.features.docker import shell_variables

_NOTE = "# This terminal's localhost is the machine's: run database clients and migrations under `appswitch app run`."


def env(values: Values, _: list[str]) -> int:
    """Print the variables, whether the copy is up or not. None comes from the project's files."""
    locator = Locator(arguments.parse_selection(values))
    run = locator.run()
    socket = docker.terminal_socket(locator.copy_of(run), run.state)
    variables = {APP_VARIABLE: run.name} | shell_variables.for_terminal(os.environ, planning.environment(), socket)
    if values.one("--output") == "json":
        print(json.dumps(variables))
        return 0
    print_status("\n".join([*(f"export {name}={shlex.quote(value)}" for name, value in variables.items()), _NOTE]))
    return 0
