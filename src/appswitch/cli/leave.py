"""`appswitch leave`: takes the switch out of its cluster. If the switch is down, it deletes the saved membership."""

from __future__ import annotations

import os

from appswitch.cli.main import print_status
from appswitch.cli.options import RUN_DIR, Command, Option, Values
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.requests import LeaveCluster
from appswitch.switch import membership, trust_file


def main(values: Values) -> int:
    uid = os.geteuid()
    run_dir = client.run_dir_for(values.one("--run-dir"), os.environ, uid)
    if (connection := client.connect(run_dir, uid=uid)) is not None:
        with connection:
            connection.request(LeaveCluster(force=values.flag("--force")))
        return print_status("The switch has left its cluster.")
    membership_file = membership.file_path(run_dir, os.environ, uid)
    if not values.flag("--force"):
        trust_file.check_removable(membership_file)
    if membership.remove(membership_file) | trust_file.remove(membership_file):  # not `or`: both must run
        return print_status("The saved membership was removed: the next switch will not join a cluster.")
    raise SwitchError(f"no switch is up in {run_dir}, and no cluster membership is saved there")


COMMAND = Command(
    "leave",
    "[OPTIONS]",
    "Leave the cluster, and remove the saved membership. Programs keep running, but cannot reach other hosts' "
    "programs.",
    (Option("--force", help="leave even if this host is an admin, and so delete its copy of the authority"), RUN_DIR),
    main,
    """
`appswitch down` also leaves the cluster, but the next `appswitch up` rejoins it.

In a secure cluster the host gives up its certificate. If its switch is down, the others are not notified: also
run `appswitch members remove NAME` on an admin host.""",
)
