"""The networks of workloads/networks.py with a second host, as an ordinary user, and with pasta."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack

from ..harness import names
from ..harness.lab import Lab
from ..harness.namespace import Namespace
from ..harness.switch import ORDINARY_USER, Switch
from ..host import forwarders, web
from ..report.busy import BRIDGE, PASTA, ROOT, USER
from ..workloads.networks import CLIENT, OUTSIDE, UPLINK, Bridged, Network, Switched

#: The ports of the proxy without idle clients, and of the one with them.
PROXY_PORTS = web.PORT + 1, web.PORT + 2
#: The name of a program on the second host of a cluster.
REMOTE = "remote"
_REMOTE_ADDRESS = "192.168.78.1"
#: Pasta needs a default route, and makes its gateway's address lead to the host.
_UNUSED_GATEWAY = "198.51.100.254"


class Clustered(Switched):
    """The outside is a second host, whose switch has joined the first one's."""

    def __init__(self, lab: Lab, cleanup: ExitStack, user: int | None) -> None:
        super().__init__(lab, cleanup, user, options=["--node-interface", UPLINK])
        options = ["--node-interface", UPLINK, "--join", self.switch.token()]
        self._second = cleanup.enter_context(lab.switch(options=options, enter=self._outside.enter, user=user))

    def _address(self, program: str) -> str:
        return _REMOTE_ADDRESS if program == REMOTE else super()._address(program)

    def _switch_of(self, program: str) -> Switch:
        return self._second if program == REMOTE else self.switch


class Forwarded(Network):
    """The client and the servers have a namespace with pasta each. The servers' ports are published on the host."""

    def __init__(self, lab: Lab, cleanup: ExitStack) -> None:
        super().__init__(lab, Namespace(lab.procs))
        self._serve_names(cleanup, self._outside, [OUTSIDE])
        self.host.ip(f"route replace default via {_UNUSED_GATEWAY}")
        self._route = forwarders.pasta_on(self.host, lab, cleanup, [web.PORT, *PROXY_PORTS])
        self._resolver = names.resolver(lab, self.address(OUTSIDE))

    def _address(self, program: str) -> str:
        return self._route.address

    def _command(self, program: str, argv: Sequence[str], allowed: str) -> list[str]:
        namespace = self._route.client if program == CLIENT else self._route.server
        return [*namespace.enter, *self._resolver, *argv]


def create(name: str, lab: Lab, cleanup: ExitStack, *, is_cluster: bool) -> Network:
    """Create the network with this name. `is_cluster` gives a switch a second host."""
    if name in (ROOT, USER):
        return (Clustered if is_cluster else Switched)(lab, cleanup, ORDINARY_USER if name == USER else None)
    return {BRIDGE: Bridged, PASTA: Forwarded}[name](lab, cleanup)
