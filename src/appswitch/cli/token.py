"""`appswitch token`: what a new host needs to join."""

from __future__ import annotations

from appswitch.cli.ask import ask
from appswitch.cli.main import show
from appswitch.cli.options import RUN_DIR, Command, Values


def main(values: Values) -> int:
    return show(ask(values, {"op": "token"}))


COMMAND = Command(
    "token",
    "[OPTIONS]",
    "Print the token that a new host needs to join this switch's cluster.",
    (RUN_DIR,),
    main,
    """
    A$ appswitch up --node-interface eth0
    A$ appswitch token
    B$ appswitch up --join TOKEN

The token contains the cluster's key, so anyone who has it can do all that a member can. Keep it secret, and keep
files that contain it at mode 0600. Only root and the switch's user can print it.""",
)
