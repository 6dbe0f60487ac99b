"""What the switch knows of a program that runs in a container."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

#: With whose rights a worker acts for a container: its root has fewer than the host's.
NOBODY = 65534


class Container(NamedTuple):
    """`id`: the engine's. `owner`: its pod or Compose project, if any. `address`: on the engine's network, if any.

    `ports`: those that are open there, as 80/tcp; None: all. `resolvers`: the DNS servers that the engine gave it.
    """

    id: str
    owner: str
    address: str
    ports: Sequence[str] | None
    resolvers: Sequence[str] = ()

    def opens(self, port: int, protocol: str) -> bool:
        return self.ports is None or f"{port}/{protocol}" in self.ports
