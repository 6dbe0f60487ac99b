"""Lists Docker's networks, from its API, or from its database while the API does not answer."""

from __future__ import annotations

import ipaddress
import json
import socket
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from appswitch.container import bolt

SOCKET = "/run/docker.sock"
#: Seconds. At boot, dockerd listens but does not answer until it has started the containers with a restart policy.
_TIMEOUT = 0.5
_ENABLE_ICC = "com.docker.network.bridge.enable_icc"
_READ_ERRORS = (OSError, ValueError, LookupError, TypeError, AttributeError)


class DockerNetwork(NamedTuple):
    """A network as `docker network inspect` describes it. `options` holds the driver's options."""

    id: str
    name: str
    driver: str
    subnets: list[ipaddress.IPv4Network | ipaddress.IPv6Network]
    internal: bool
    options: Mapping[str, str]

    @property
    def routed(self) -> bool:
        """Whether the network spans more than this host."""
        return self.driver in ("overlay", "macvlan", "ipvlan")

    @property
    def isolated(self) -> bool:
        """Whether its containers may be unable to reach each other. An unknown driver is assumed to isolate them."""
        if self.driver == "bridge":
            return self.options.get(_ENABLE_ICC, "true").lower() not in ("1", "t", "true")
        private = self.options.get("macvlan_mode", self.options.get("ipvlan_flag")) in ("private", "vepa")
        return private or not self.routed


def read(folder: Path) -> list[DockerNetwork] | None:
    """Return all networks of the daemon that owns this container folder, or None if they cannot be read."""
    with suppress(*_READ_ERRORS):
        # The socket may be another daemon's. Unlike an inspect, a listing does not wait for the container's lock.
        if _get(f"/containers/json?all=1&filters=%7B%22id%22:%5B%22{folder.name}%22%5D%7D"):
            return [_from_api(each) for each in _get("/networks") if not each.get("ConfigOnly")]
    with suppress(*_READ_ERRORS):
        values = bolt.read(folder.parents[1] / "network/files/local-kv.db", "libnetwork")
        # A value begins with a counter of 8 bytes.
        records = [value[8:] for key, value in values.items() if key.startswith(b"docker/network/v1.0/network/")]
        return [_from_database(each) for each in map(json.loads, filter(None, records)) if not each.get("configOnly")]
    return None


def _get(path: str) -> Any:
    """Send a GET request to Docker's API and return the decoded JSON. Raises OSError or ValueError."""
    with socket.socket(socket.AF_UNIX) as sock:
        sock.settimeout(_TIMEOUT)
        sock.connect(SOCKET)
        sock.sendall(f"GET {path} HTTP/1.0\r\nHost: docker\r\n\r\n".encode(), socket.MSG_NOSIGNAL)
        head, _, body = b"".join(iter(lambda: sock.recv(1 << 16), b"")).partition(b"\r\n\r\n")
    if head.split()[1] != b"200":
        raise ValueError(head)
    return json.loads(body)


def _from_api(network: Any) -> DockerNetwork:
    pools = filter(None, (each.get("Subnet") for each in network["IPAM"].get("Config") or ()))
    subnets = [ipaddress.ip_network(pool, strict=False) for pool in pools]  # the subnet of --bip may have host bits
    options = network.get("Options") or {}
    return DockerNetwork(network["Id"], network["Name"], network["Driver"], subnets, network["Internal"], options)


def _from_database(record: Any) -> DockerNetwork:
    pools = [each for key in ("ipamV4Info", "ipamV6Info") for each in json.loads(record.get(key) or "[]")]
    subnets = [ipaddress.ip_network(json.loads(each["IPAMData"])["Pool"], strict=False) for each in pools]
    options = (record.get("generic") or {}).get("com.docker.network.generic") or {}
    return DockerNetwork(record["id"], record["name"], record["networkType"], subnets, record["internal"], options)
