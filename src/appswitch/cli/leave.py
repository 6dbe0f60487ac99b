"""`appswitch leave`: take the switch out of its cluster."""

from __future__ import annotations

import os

from appswitch.cli.main import tell
from appswitch.cli.options import RUN_DIR, Command, Option, Values
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.requests import LeaveCluster
from appswitch.switch import membership, trust_file

_FORCE = Option("--force", help="leave even if this host is an admin, and so delete its copy of the authority")


def main(values: Values) -> int:
    uid = os.geteuid()
    home = client.home(values.one("--run-dir"), os.environ, uid)
    connection = client.connect(home, uid=uid)
    if connection is not None:
        with connection:
            connection.request(LeaveCluster(force=values.flag("--force")))
        return tell("The switch has left its cluster.")
    memory = membership.memory_path(home, os.environ, uid)
    if not values.flag("--force"):
        trust_file.check_dispensable(memory)
    if membership.forget(memory) | trust_file.forget(memory):
        return tell("The saved membership was removed: the next switch will not join a cluster.")
    raise SwitchError(f"no switch is up in {home}, and no cluster membership is saved there")


COMMAND = Command(
    "leave",
    "[OPTIONS]",
    "Leave the cluster, and remove the saved membership. Programs keep running, but cannot reach other hosts' "
    "programs.",
    (_FORCE, RUN_DIR),
    main,
    """
`appswitch down` also leaves the cluster, but the next `appswitch up` rejoins it.

In a secure cluster the host gives up its certificate. If its switch is down, the others do not hear of that: also
run `appswitch members remove NAME` on an admin host.""",
)
