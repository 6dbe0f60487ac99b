"""Which of its engine's networks each address of a container is on."""

from __future__ import annotations

from collections.abc import Sequence

from appswitch.container.facts import Facts
from appswitch.model.container import Attachment


def describe(facts: Facts, pid: int, found: Sequence[Attachment]) -> list[Attachment]:
    """Add what the engine knows to the addresses in its namespace. Called when the container with this pid starts."""
    return [each._replace(routed=facts.engine == "cri") for each in found]
