"""What the tests of `--io-uring` share."""

from pathlib import Path

from system.service.acting import Actor

SOURCES = Path(__file__).with_name("src")
OPTION = "--io-uring"
#: The numbers of the operations for sockets that the kernel generator allows, and of those that no ring has.
CONNECTING = {9, 13, 16, 26, 47, 48}
NEVER = {45, 46, 56, 57, 58}


def with_rings(actor: Actor) -> Actor:
    """Give an actor the functions of src/ring.py."""
    actor((SOURCES / "ring.py").read_text())
    return actor
