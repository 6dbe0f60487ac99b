"""Decides which program may serve a listener that another program has created and passed on.

A *successor* has the identity of the listener's *row*, which is its entry in the service table.
"""

from appswitch.model.identity import Identity
from appswitch.model.service import Service


def may_take_over(identity: Identity, row: Service) -> bool:
    """Return whether a program has the user, name and virtual IP of a listener.

    Tags may differ, because their user can change those of a running program too. Programs that have neither a name nor
    an address (`alone`) get a new link-local address each, which nobody else reaches, so only their user counts.
    """
    if identity.uid != row.uid or identity.named == row.alone:
        return False
    return row.alone or (identity.name, identity.vip) == (row.name, row.vip)
