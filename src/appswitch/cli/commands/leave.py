"""`appswitch leave`: takes the switch out of its cluster. If the switch is down, it deletes the saved membership."""

import os

from appswitch.cli.main import print_status
from appswitch.cli.parsing.options import RUN_DIR, Command, Option, Values
from appswitch.cluster.router import membership
from appswitch.control import client, paths
from appswitch.control.errors import SwitchError
from appswitch.control.requests import LeaveCluster
from appswitch.features.secure.files import identity_files, trust_file


def main(values: Values) -> int:
    uid = os.geteuid()
    run_dir = client.run_dir_for(values.one("--run-dir"), os.environ, uid)
    if (connection := client.connect(run_dir, uid=uid)) is not None:
        with connection:
            result = connection.request(LeaveCluster(force=values.flag("--force"))).get("result")
        return print_status(f"The switch has left its cluster. {(result or {}).get('remark', '')}".rstrip())
    membership_file = paths.membership_file(run_dir, os.environ, uid)
    if not values.flag("--force"):
        trust_file.check_removable(membership_file)
    advice = identity_files.advice_on_leaving(membership_file)
    if membership.remove(membership_file) | identity_files.remove(membership_file):  # not `or`: both must run
        message = "The saved membership was removed: the next switch will not join a cluster."
        return print_status(f"{message} {advice}".rstrip())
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

In a secure cluster the host gives up its certificate. If its switch is down or no member answers, it says so:
then also run `appswitch members remove NAME` on an admin host. On a machine that was cloned from a member's disk, the
certificate stays valid for the original.""",
)
