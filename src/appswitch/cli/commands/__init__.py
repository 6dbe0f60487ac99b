"""Has a module or a package for each command, which has the command's name and defines its `COMMAND`."""

from appswitch.cli.parsing.options import Command


def load(name: str) -> Command:
    """Import and return one of `main.COMMANDS`."""
    # Using __import__ saves `run` the time to import importlib.
    command: Command = __import__(f"{__name__}.{name}", fromlist=["COMMAND"]).COMMAND
    return command
