"""Docker's networks: from its API, or from its database while the API is not served."""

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
_ICC = "com.docker.network.bridge.enable_icc"
_UNREADABLE = (OSError, ValueError, LookupError, TypeError, AttributeError)


class Network(NamedTuple):
    id: str
    name: str
    driver: str
    subnets: list[ipaddress.IPv4Network | ipaddress.IPv6Network]
    internal: bool
    options: Mapping[str, str]

    @property
    def routed(self) -> bool:
        return self.driver in ("overlay", "macvlan", "ipvlan")

    @property
    def isolated(self) -> bool:
        """Whether Docker, or a driver that we do not know, may keep its members apart."""
        if self.driver == "bridge":
            return self.options.get(_ICC, "true").lower() not in ("1", "t", "true")
        private = self.options.get("macvlan_mode", self.options.get("ipvlan_flag")) in ("private", "vepa")
        return private or not self.routed


def read(folder: Path) -> list[Network] | None:
    """Return all networks of the daemon that has the container with this folder; None if they cannot be read."""
    with suppress(*_UNREADABLE):
        # The socket may be another daemon's. Unlike an inspect, a listing does not wait for the container's lock.
        if _get(f"/containers/json?all=1&filters=%7B%22id%22:%5B%22{folder.name}%22%5D%7D"):
            return [_from_api(each) for each in _get("/networks") if not each.get("ConfigOnly")]
    with suppress(*_UNREADABLE):
        values = bolt.read(folder.parents[1] / "network/files/local-kv.db", "libnetwork")
        # A value begins with a counter of 8 bytes.
        records = [value[8:] for key, value in values.items() if key.startswith(b"docker/network/v1.0/network/")]
        return [_from_database(each) for each in map(json.loads, filter(None, records)) if not each.get("configOnly")]
    return None


def _get(path: str) -> Any:
    with socket.socket(socket.AF_UNIX) as sock:
        sock.settimeout(_TIMEOUT)
        sock.connect(SOCKET)
        sock.sendall(f"GET {path} HTTP/1.0\r\nHost: docker\r\n\r\n".encode(), socket.MSG_NOSIGNAL)
        head, _, body = b"".join(iter(lambda: sock.recv(1 << 16), b"")).partition(b"\r\n\r\n")
    if head.split()[1] != b"200":
        raise ValueError(head)
    return json.loads(body)


def _from_api(network: Any) -> Network:
    pools = filter(None, (each.get("Subnet") for each in network["IPAM"].get("Config") or ()))
    subnets = [ipaddress.ip_network(pool, strict=False) for pool in pools]  # that of --bip may have host bits
    options = network.get("Options") or {}
    return Network(network["Id"], network["Name"], network["Driver"], subnets, network["Internal"], options)


def _from_database(record: Any) -> Network:
    pools = [each for key in ("ipamV4Info", "ipamV6Info") for each in json.loads(record.get(key) or "[]")]
    subnets = [ipaddress.ip_network(json.loads(each["IPAMData"])["Pool"], strict=False) for each in pools]
    options = (record.get("generic") or {}).get("com.docker.network.generic") or {}
    return Network(record["id"], record["name"], record["networkType"], subnets, record["internal"], options)
