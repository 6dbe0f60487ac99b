"""Decides how a connection to the outside respects what its program has added to its own network namespace.

The switch makes such a connection in another namespace, where the program's routes and firewall rules do not apply. So
one that is routed into a device of the program, such as a VPN's, is made in the program's namespace instead. One that
would only skip its rules is refused.
"""

import errno
from collections.abc import Container
from enum import Enum, auto

from appswitch.linux.network.route_lookup import FoundRoute
from appswitch.model.routing.results import Refuse

OWN_RULES = Refuse("the program's own firewall rules or IPsec policies cannot be applied to it", errno.EACCES)
_NO_ROUTE = "the program's own routes do not lead there"


class Way(Enum):
    #: As if the program had added nothing.
    SWITCH = auto()
    #: Through one of its own devices.
    TUNNEL = auto()
    #: The address is one that it has given itself.
    ITSELF = auto()


def choose(route: FoundRoute | None, own_devices: Container[int], *, is_filtered: bool) -> Way | Refuse:
    """Return the way for a connection with this route in the program's namespace. None stands for the switch's."""
    if route is not None:
        if route.error:
            return Refuse(_NO_ROUTE, route.error)
        if route.is_local:
            return Way.ITSELF
        if route.device in own_devices:
            return Way.TUNNEL
    return OWN_RULES if is_filtered else Way.SWITCH
