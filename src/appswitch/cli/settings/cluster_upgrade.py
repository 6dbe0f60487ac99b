"""Checks that the cluster allows `appswitch up --upgrade` on this host."""

from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import ListMembers
from appswitch.model.cluster import host_release


def check(run_dir: RunDir) -> None:
    """Raise SwitchError if this release would refuse a live member of the running switch's cluster."""
    if refusal := host_release.upgrade_refusal(client.request(run_dir, ListMembers())["result"]):
        raise SwitchError(f"the switch keeps running unchanged, because {refusal}")
