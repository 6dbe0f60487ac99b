"""`appswitch app` and its subcommands."""

from appswitch.cli.app.command import COMMAND as COMMAND
