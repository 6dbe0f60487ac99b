"""The tags by which the switch treats a program of `appswitch forward` differently from others."""

from appswitch.model.address import is_loopback
from appswitch.model.identity import Identity
from appswitch.util.text.number import whole

#: The program lends its user's ssh login. It serves only that user's programs on this host, whatever the policy says.
PRIVATE = ("forward.private", "true")
#: The program's target is on the machine's localhost, so its host ports take precedence over its name's own listeners.
MACHINE_LOCALHOST = ("forward.localhost", "machine")
#: The key for the ID of the user whose application root's forwarder has joined. The name stays that user's.
GUEST_OF = "forward.guest-of"
KEYS = (PRIVATE[0], MACHINE_LOCALHOST[0], GUEST_OF)
_MAX_UID = 2**32 - 2


def guest_of(identity: Identity) -> int | None:
    """Return the user for whom a program of root holds its name, or None if it holds that for its own user."""
    values = (value for key, value in identity.tags if key == GUEST_OF and identity.uid == 0)
    return whole(next(values, ""), 1, _MAX_UID)


def means_machine(client: Identity, destination: bytes) -> bool:
    """Return whether a connection can lead only to a host port."""
    return is_loopback(destination) and MACHINE_LOCALHOST in client.tags
