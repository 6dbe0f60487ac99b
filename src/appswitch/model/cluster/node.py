"""This host's name, addresses and keys in a cluster. The supervisor sends them to its workers and the relay."""

from dataclasses import dataclass
from ipaddress import IPv4Network
from typing import Any

from appswitch.model.secure import tunnel


@dataclass(frozen=True, slots=True)
class LocalNode:
    """Sent when a process starts and after each change. The field names are JSON keys.

    `host` is the member name, or "" outside a cluster. `address` is where other hosts reach this one, or "" if nowhere.
    `bind` is the local address of sockets for other hosts, which differs behind NAT; `port_range` bounds their ports.
    `keys` are 32-byte keys for connection headers (cluster.keys.HEADER): the first signs, and all verify.
    `label` is the cluster's ID.
    """

    host: str = ""
    address: str = ""
    bind: str = ""
    port_range: tuple[int, int] | None = None
    keys: tuple[bytes, ...] = ()
    label: str = ""

    @property
    def tunnel_network(self) -> IPv4Network:
        """The range of the hosts' addresses inside the tunnel, if the cluster is secure."""
        return tunnel.network_of(self.label)

    @property
    def local(self) -> str:
        """The address to which sockets for other hosts are bound, or "" if there is none now."""
        return self.bind or self.address

    def document(self) -> dict[str, Any]:
        """Return the JSON form, which is kept across restarts of the supervisor."""
        return {
            "host": self.host,
            "address": self.address,
            "bind": self.bind,
            "port_range": self.port_range and list(self.port_range),
            "keys": [key.hex() for key in self.keys],
            "label": self.label,
        }

    @classmethod
    def from_document(cls, document: dict[str, Any]) -> LocalNode:
        """Parse the result of `document`. Raises KeyError, TypeError or ValueError if it is malformed."""
        ports = document["port_range"]
        return cls(
            str(document["host"]),
            str(document["address"]),
            str(document["bind"]),
            (int(ports[0]), int(ports[1])) if ports else None,
            tuple(bytes.fromhex(key) for key in document["keys"]),
            str(document.get("label", "")),
        )
