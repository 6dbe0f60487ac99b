"""The networks of workloads/networks.py with a second host, as an ordinary user, and with pasta.

Pasta keeps root's user ID, because some machines let only root open a TUN device.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial

from support.modes import ORDINARY_ID

from ..harness import names
from ..harness.lab import Lab
from ..harness.namespace import Namespace
from ..harness.switch import Switch
from ..host import forwarders, web
from ..report.beside_pasta import BRIDGE, PASTA, ROOT, USER
from ..workloads.networks import (
    APP,
    CLIENT,
    OUTSIDE,
    UPLINK,
    UPLINK_ADDRESS,
    Bridged,
    Network,
    Switched,
    disable_time_wait,
)

#: The ports of the two servers that a case compares, such as a proxy without idle clients and one with them.
PAIR_PORTS = web.PORT + 1, web.PORT + 2
#: The names of the programs on the second host.
REMOTE, STREAM, HTTP3, ECHO = _REMOTE_PROGRAMS = "remote", "stream", "http3", "echo"
UDP_PORTS = {STREAM: 4433, HTTP3: 4434, ECHO: 4435}
_REMOTE_ADDRESSES = {program: f"192.168.78.{number}" for number, program in enumerate(_REMOTE_PROGRAMS, 1)}
_REMOTE_ROUTER = "192.168.78.254"
#: Pasta needs a default route, and makes its gateway's address lead to the host.
_UNUSED_GATEWAY = "198.51.100.254"
#: Pasta keeps a socket for each source port of UDP for minutes. With the default range, it runs out of descriptors.
_PASTA_SOURCE_PORTS = "49152 65535"


class Clustered(Switched):
    """The outside is a second host, whose switch has joined the first one's."""

    def __init__(self, lab: Lab, cleanup: ExitStack, user: int | None = None) -> None:
        super().__init__(lab, cleanup, user, options=["--node-interface", UPLINK])
        options = ["--node-interface", UPLINK, "--join", self.switch.token()]
        self._second = cleanup.enter_context(lab.switch(options=options, enter=self._outside.enter, user=user))
        self.switches.append(self._second)

    def _address(self, program: str) -> str:
        return _REMOTE_ADDRESSES.get(program) or super()._address(program)

    def _switch_of(self, program: str) -> Switch:
        return self._second if program in _REMOTE_PROGRAMS else self.switch


class WithKernelServer(Switched):
    """Only the program APP uses the kernel generator."""

    def _generator_of(self, program: str) -> str:
        return "kernel" if program == APP else super()._generator_of(program)


class TwoBridges(Bridged):
    """The outside is a second host with a bridge of its own. The hosts route between their bridges, without NAT."""

    def __init__(self, lab: Lab, cleanup: ExitStack) -> None:
        super().__init__(lab, cleanup)
        second = self._outside
        second.ip("link add bench0 up type bridge")
        second.ip(f"addr add {_REMOTE_ROUTER}/24 dev bench0")
        second.ip(f"route add default via {UPLINK_ADDRESS}")
        second.sysctl("net.ipv4.ip_forward=1")
        second.sysctl("net.bridge.bridge-nf-call-iptables=0")
        lab.procs.run([*self.host.enter, "nft", "delete table ip nat"])
        for program in UDP_PORTS:
            guest = self._namespaces[program] = Namespace(lab.procs)
            second.ip(f"link add to-{program} up master bench0 type veth peer name eth0 netns {guest.pid}")
            guest.ip(f"addr add {self.address(program)}/24 dev eth0")
            guest.ip("link set eth0 up")
            guest.ip(f"route add default via {_REMOTE_ROUTER}")

    def _address(self, program: str) -> str:
        return _REMOTE_ADDRESSES.get(program) or super()._address(program)


class Forwarded(Network):
    """The client and the servers have a namespace with pasta each. The servers' ports are published on the host."""

    def __init__(self, lab: Lab, cleanup: ExitStack) -> None:
        super().__init__(lab, Namespace(lab.procs))
        self._serve_names(cleanup, self._outside, [OUTSIDE])
        self.host.ip(f"route replace default via {_UNUSED_GATEWAY}")
        self._route = forwarders.pasta_on(self.host, lab, cleanup, [web.PORT, *PAIR_PORTS])
        for guest in (self._route.client, self._route.server):
            disable_time_wait(guest)
        self._route.client.sysctl(f"net.ipv4.ip_local_port_range={_PASTA_SOURCE_PORTS}")
        self._resolver = names.resolver(lab, self.address(OUTSIDE))

    def _address(self, program: str) -> str:
        return self._route.address

    def _command(self, program: str, argv: Sequence[str], allowed: str) -> list[str]:
        namespace = self._route.client if program == CLIENT else self._route.server
        return [*namespace.enter, *self._resolver, *argv]


class TwoPastas(Forwarded):
    """The outside is a second host, on which another pasta publishes the ports of the UDP servers."""

    def __init__(self, lab: Lab, cleanup: ExitStack) -> None:
        super().__init__(lab, cleanup)
        self._outside.ip(f"route add default via {_UNUSED_GATEWAY}")
        self._guest = forwarders.pasta_for_udp(self._outside, lab, cleanup, list(UDP_PORTS.values()))

    def _address(self, program: str) -> str:
        return self.address(OUTSIDE) if program in UDP_PORTS else super()._address(program)

    def _command(self, program: str, argv: Sequence[str], allowed: str) -> list[str]:
        return [*self._guest.enter, *argv] if program in UDP_PORTS else super()._command(program, argv, allowed)


#: Creates each network of a case, by its name.
Layout = Mapping[str, Callable[[Lab, ExitStack], Network]]

ONE_HOST: Layout = {BRIDGE: Bridged, ROOT: Switched, USER: partial(Switched, user=ORDINARY_ID), PASTA: Forwarded}
TWO_SWITCHES: Layout = {**ONE_HOST, ROOT: Clustered, USER: partial(Clustered, user=ORDINARY_ID)}
TWO_HOSTS: Layout = {**TWO_SWITCHES, BRIDGE: TwoBridges, PASTA: TwoPastas}
KERNEL_SERVER: Layout = {BRIDGE: Bridged, ROOT: WithKernelServer, PASTA: Forwarded}
