"""`appswitch policy` and its subcommands."""

from appswitch.cli.policy.command import COMMAND as COMMAND
