"""`appswitch undrain`: sends new connections to drained programs again. See cli/draining.py."""

from functools import partial

from appswitch.cli import draining
from appswitch.cli.parsing.options import Command
from appswitch.model.serving.draining import UNDRAIN

COMMAND = Command(
    "undrain",
    "[NAME] [OPTIONS]",
    "Send new connections to drained programs again, and cancel a pending stop.",
    draining.OPTIONS,
    partial(draining.main, UNDRAIN),
    "--host alone undrains the host; programs that were drained individually stay drained." + draining.DETAILS,
    takes_args=True,
)
