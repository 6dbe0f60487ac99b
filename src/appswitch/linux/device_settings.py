"""Sets net.ipv4.conf.DEVICE.* through rtnetlink, which also works where /proc/sys is read-only."""

import socket
import struct

from appswitch.linux import netlink
from appswitch.linux.netlink_frames import ACK, attribute

_RTM_NEWLINK, _IFLA_AF_SPEC, _IFLA_INET_CONF = 16, 26, 1
#: IPV4_DEVCONF_* in linux/ip.h.
_NUMBERS = {"rp_filter": 8, "accept_local": 23, "route_localnet": 26}


def ipv4_message(index: int, **settings: int) -> netlink.Message:
    """Return the request that applies these settings to the device with this index."""
    values = b"".join(attribute(_NUMBERS[name], struct.pack("=I", value)) for name, value in settings.items())
    spec = attribute(_IFLA_AF_SPEC, attribute(socket.AF_INET, attribute(_IFLA_INET_CONF, values)))
    return _RTM_NEWLINK, ACK, struct.pack("=BxHiII", 0, 0, index, 0, 0) + spec
