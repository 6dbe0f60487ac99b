"""`appswitch join`: makes the running switch a member of the cluster that a token identifies."""

import os
from contextlib import suppress
from typing import Any

from appswitch.cli.ask import connect_switch
from appswitch.cli.main import print_status, warn
from appswitch.cli.parsing.options import RUN_DIR, Command, UsageError, Values
from appswitch.cli.settings.sources import CONFIG, collect
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import GetStatus, JoinCluster
from appswitch.model.switch_health import NOT_REACHABLE
from appswitch.switch.settings.spec import CLUSTER_SETTINGS, ClusterSpec

#: The token is the argument, and it says whether the cluster is encrypted.
_NOT_OPTIONS = (ClusterSpec.token, ClusterSpec.unencrypted)


def main(values: Values) -> int:
    if len(values.args) != 1:
        raise UsageError("give one token, as printed by `appswitch token`")
    cluster = collect(values, os.environ, os.geteuid()).cluster.request() | {"token": values.args[0]}
    with connect_switch(values, own=True) as connection:
        joined = connection.request(JoinCluster(cluster=cluster))["result"]
    warn_if_unreachable(connection.run_dir)
    return print_status(membership_message(joined))


def warn_if_unreachable(run_dir: RunDir) -> None:
    """Warn if the switch has found that other hosts cannot connect to it."""
    with suppress(SwitchError):  # the join has succeeded all the same
        for problem in client.request(run_dir, GetStatus())["result"].get("problems", ()):
            if problem.startswith(NOT_REACHABLE):
                warn(problem)


def membership_message(cluster: dict[str, Any], *, is_new: bool = False) -> str:
    """Describe the membership that a running switch reports. `is_new` means that it was in no cluster before."""
    sentences = [f"This host is {'now ' * is_new}{cluster['name']} in the cluster {cluster['label']}."]
    if cluster.get("secure"):
        sentences.append("Its traffic to other hosts is encrypted.")
    return " ".join([*sentences, cluster.get("remark") or ""]).rstrip()


COMMAND = Command(
    "join",
    "[OPTIONS] TOKEN",
    "Join the running switch to a cluster. Its programs keep running. Returns when it has joined.",
    (*(setting for setting in CLUSTER_SETTINGS if setting not in _NOT_OPTIONS), CONFIG, RUN_DIR),
    main,
    """
`appswitch up --join TOKEN` starts a switch as a member. The switch saves its membership in a file of mode 0600, and
`appswitch leave` removes that. A member that has lost the others, because all addresses have changed, finds them again
with a new token.""",
    takes_args=True,
    common_options="--node-interface --node-name --advertise --port-range --gossip-port --config",
)
