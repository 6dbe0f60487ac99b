"""This host as a member of a cluster, as the supervisor tells its workers and the relay."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True)
class Node:
    """Sent at their start and at each change.

    `address`: where other hosts reach this one, for its rows; "" when there is none now. `bind`: the local address that
    sockets for other hosts are bound to, which is another behind address translation. `port_range`: from which these
    take their ports (both ends included). `keys`: 32 bytes each, already derived for headers (cluster.keys.HEADER); the
    first signs, all are tried. `host` "": it is in no cluster.
    """

    host: str = ""
    address: str = ""
    bind: str = ""
    port_range: tuple[int, int] | None = None
    keys: tuple[bytes, ...] = ()

    @property
    def local(self) -> str:
        """The address to bind sockets for other hosts to; "" when there is none now."""
        return self.bind or self.address

    def document(self) -> dict[str, Any]:
        """As the keeper holds it."""
        return {
            "host": self.host,
            "address": self.address,
            "bind": self.bind,
            "port_range": self.port_range and list(self.port_range),
            "keys": [key.hex() for key in self.keys],
        }

    @classmethod
    def of(cls, document: dict[str, Any]) -> Node:
        """Raises KeyError, TypeError or ValueError."""
        ports = document["port_range"]
        return cls(
            str(document["host"]),
            str(document["address"]),
            str(document["bind"]),
            (int(ports[0]), int(ports[1])) if ports else None,
            tuple(bytes.fromhex(key) for key in document["keys"]),
        )
