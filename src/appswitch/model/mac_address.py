"""Derives a program's MAC address, from which libraries compute node numbers and unique IDs.

It follows from the machine, its hostname, the switch's run directory, and the program's name and `--hostname`.
"""

import hashlib

from appswitch.model.identity import Identity

#: The first byte of a locally administered unicast address.
_PREFIX = b"\x02"


def derived_mac(host: str, identity: Identity, hostname: str | None) -> bytes:
    """Return the address of a program on the host that `host` identifies.

    A program without a name or `--ip` has another virtual IP at each start, so that has no part in it.
    """
    name = identity.name_or_address if identity.named else ""
    return _PREFIX + hashlib.sha256(ascii((host, name, hostname)).encode()).digest()[:5]
