"""Parses and formats *host ports*: the TCP ports of the machine's own localhost that a program may connect to."""

import re
from collections.abc import Iterable

from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.util.text.number import whole

#: Sorted port numbers, or `ALL`.
HostPorts = tuple[int, ...]
ALL: HostPorts = (0,)
MAX_HOST_PORTS = 256


def parse(texts: Iterable[str]) -> HostPorts:
    """Parse lists of ports, `all` or `none`. Raises ValueError with a message that follows the option's name."""
    words = [word for text in texts for word in re.findall(r"[^\s,]+", text.lower()) or [""]]
    if "none" in words:
        if set(words) != {"none"}:
            raise ValueError("takes either none or ports: leave one of them out")
        return ()
    ports = union(map(_port, words))
    if len(ports) > MAX_HOST_PORTS:
        raise ValueError(f"takes at most {MAX_HOST_PORTS} ports: give fewer, or all")
    return ports


def _port(word: str) -> int:
    if word == "all":
        return ALL[0]
    if word.endswith("/udp"):
        raise ValueError(f"takes TCP ports only, not {word[:80]!r}: send UDP to another address of this machine")
    if (port := whole(word.removesuffix("/tcp"), 1, 65535)) is None:
        raise ValueError(f"takes ports from 1 to 65535, such as 5432, or all or none, not {word[:80]!r}")
    if port == DNS_PORT:
        raise ValueError(f"cannot take {port}, because the switch answers DNS with this machine's resolvers: remove it")
    return port


def union(*lists: Iterable[int]) -> HostPorts:
    ports = {port for each in lists for port in each}
    return ALL if ports.issuperset(ALL) else tuple(sorted(ports))


def includes(ports: HostPorts, port: int) -> bool:
    return ports == ALL or port in ports


def show(ports: HostPorts) -> str:
    """Format the ports so that `parse` accepts them."""
    return "all" if ports == ALL else ",".join(map(str, ports)) or "none"
