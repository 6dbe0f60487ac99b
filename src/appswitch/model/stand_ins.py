"""Derives *stand-in addresses*, which a program behind a proxy gets for the names that the host cannot resolve.

A connection to one becomes a CONNECT for its name. The address is a hash of the name, so no restart changes it.
"""

from appswitch.model.address import MAPPED
from appswitch.util.text.digest import sha256

#: 253.0.0.0/8 is reserved (RFC 1112, 4), so no site has such an address. Linux treats it as unicast.
_PREFIX = MAPPED + bytes([253])
#: The ending of the names by which these addresses are looked up in reverse.
REVERSE_ZONE = ".253.in-addr.arpa"
#: A name has several addresses to choose from, in case another name of the same program has taken one.
_CHOICES = 4


def is_stand_in(address: bytes) -> bool:
    return address.startswith(_PREFIX)


def addresses_for(name: str) -> list[bytes]:
    """Return the addresses that may stand in for a normalized name, in the order of preference."""
    digest = sha256(name)
    return [_PREFIX + digest[start : start + 3] for start in range(0, 3 * _CHOICES, 3)]
