"""`appswitch leave`: take the switch out of its cluster."""

from __future__ import annotations

import os

from appswitch.cli.main import tell
from appswitch.cli.options import RUN_DIR, Command, Values
from appswitch.switch import client, membership
from appswitch.switch.paths import SwitchError


def main(values: Values) -> int:
    uid = os.geteuid()
    home = client.home(values.one("--run-dir"), os.environ, uid)
    connection = client.connect(home, uid=uid)
    if connection is not None:
        with connection:
            connection.request({"op": "leave"})
        return tell("The switch has left its cluster.")
    if membership.forget(membership.memory_path(home, os.environ, uid)):
        return tell("The saved membership was removed: the next switch will not join a cluster.")
    raise SwitchError(f"no switch is up in {home}, and no cluster membership is saved there")


COMMAND = Command(
    "leave",
    "[OPTIONS]",
    "Leave the cluster, and remove the saved membership. Programs keep running, but cannot reach other hosts' "
    "programs.",
    (RUN_DIR,),
    main,
    """
`appswitch down` also leaves the cluster, but the next `appswitch up` rejoins it.""",
)
