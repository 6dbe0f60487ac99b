"""The tags by which the switch treats a program of `appswitch forward` differently from others."""

from __future__ import annotations

from appswitch.model.address import is_loopback
from appswitch.model.identity import Identity

#: The program lends its user's ssh login. It serves only that user's programs on this host, whatever the policy says.
PRIVATE = ("forward.private", "true")
#: The program's target is on the machine's localhost, so its host ports take precedence over its name's own listeners.
MACHINE_LOCALHOST = ("forward.localhost", "machine")
KEYS = (PRIVATE[0], MACHINE_LOCALHOST[0])


def means_machine(client: Identity, destination: bytes) -> bool:
    """Return whether a connection can lead only to a host port."""
    return is_loopback(destination) and MACHINE_LOCALHOST in client.tags
