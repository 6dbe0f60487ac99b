"""`appswitch drain`: stops sending new connections to a program or a host. See cli/draining.py."""

from functools import partial

from appswitch.cli import draining
from appswitch.cli.parsing.options import Command
from appswitch.model.serving.draining import DRAIN

COMMAND = Command(
    "drain",
    "[NAME] [OPTIONS]",
    "Stop sending new connections to programs. Open connections continue.",
    draining.OPTIONS,
    partial(draining.main, DRAIN),
    "--host alone drains the whole host, including programs that start there later." + draining.DETAILS,
    takes_args=True,
)
