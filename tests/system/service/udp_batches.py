"""The ways in which a test program sends several datagrams with one call."""

from typing import NamedTuple

from appswitch.linux import features
from system.service.acting import source

BATCHES = source("udp_batches")


class Kind(NamedTuple):
    """What a program's device is where this user can have a TUN device, by the features that are left out."""

    without: str
    header: bool


KINDS = {
    "tap-vnet": Kind("", True),
    "packet-vnet": Kind(features.TUN, True),
    "tap": Kind(features.VNET, False),
    "packet": Kind(f"{features.TUN},{features.VNET}", False),
}
