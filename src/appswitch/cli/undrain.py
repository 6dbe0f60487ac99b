"""`appswitch undrain`: new connections for what was drained."""

from functools import partial

from appswitch.cli import draining
from appswitch.cli.options import Command
from appswitch.model.draining import UNDRAIN

COMMAND = Command(
    "undrain",
    "[NAME] [OPTIONS]",
    "Give drained programs new connections again, and call off a stop that still waits.",
    draining.OPTIONS,
    partial(draining.main, UNDRAIN),
    "--host alone undrains the host; programs that were drained by themselves stay so." + draining.DETAILS,
    words=True,
    mixed=True,
)
