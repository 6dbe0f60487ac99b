"""Opens the ports of a copy's parts at the gateways of its containers' networks, where those are the machine's.

The proxy opens them itself at its doorways, so it is also told their numbers.
"""

import errno
import socket
from collections.abc import Callable, Collection, Sequence
from itertools import product

from appswitch.control import wire

_BACKLOG = 4096


class GatewayPorts:
    """The listeners that one proxy has got. `send` takes a message of `docker/link.py` and its descriptors."""

    def __init__(self, send: Callable[[wire.Message, Sequence[int]], None], warn: Callable[[str], None]) -> None:
        self._send = send
        self._warn = warn
        self._open: set[tuple[str, int]] = set()
        self._told: list[int] = []

    def update(self, gateways: Collection[str], ports: Collection[int]) -> None:
        """Give the proxy a listener for each gateway and port, and make it close all others."""
        if (served := sorted(ports) if gateways else []) != self._told:
            self._told = served
            self._send({"op": "ports", "ports": self._told}, ())
        wanted = set(product(gateways, ports))
        for address, port in self._open - wanted:
            self._send({"op": "close", "address": address, "port": port}, ())
        self._open &= wanted
        for address, port in sorted(wanted - self._open):
            try:
                with socket.create_server((address, port), backlog=_BACKLOG) as listener:
                    self._send({"op": "listen", "address": address, "port": port}, [listener.fileno()])
                self._open.add((address, port))
            except OSError as error:
                if error.errno != errno.EADDRNOTAVAIL:
                    reason = "a server of the machine has it" if error.errno == errno.EADDRINUSE else "it needs root"
                    self._warn(f"at host-gateway, port {port} leads to the machine and not to this copy: {reason}")
