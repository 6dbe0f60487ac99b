"""Builds the answer with which each process of a switch shows the supervisor that its event loop runs."""

from appswitch.control.channel import messages
from appswitch.linux.process import vitals
from appswitch.model.switch_health import MIN_FREE_DESCRIPTORS


def answer() -> messages.HealthPong:
    """Return this process's answer to `HealthPing`."""
    return messages.HealthPong(lacks_descriptors=not vitals.can_open(MIN_FREE_DESCRIPTORS))
