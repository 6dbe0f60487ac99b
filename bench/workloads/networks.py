"""The networks that the workloads compare. Each has its own host, which is a namespace linked to an outside."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import ExitStack

from ..harness import bridge, names
from ..harness.lab import Lab, need
from ..harness.namespace import Namespace
from ..harness.switch import Switch
from ..report.workloads import APPSWITCH, BRIDGE, CACHED, CACHED_KERNEL, FLOOR, KERNEL, NATIVE, UNIX, USER

#: The names of the programs on a host. On the bridge and under AppSwitch, each has its own address.
WEB, APP, STORE, DNS, CLIENT = PROGRAMS = "web", "app", "store", "dns", "client"
#: The name of a server in the outside.
OUTSIDE = f"outside.{names.DOMAIN}"

#: An ordinary user who has an account on every system, which PostgreSQL needs.
NOBODY = 65534

#: The device that links a host and its outside.
UPLINK = "uplink"

_ADDRESSES = dict(zip(PROGRAMS, bridge.ADDRESSES, strict=True))
UPLINK_ADDRESS, _OUTSIDE_ADDRESS = "198.51.100.1", "198.51.100.2"
_LOOPBACK = "127.0.0.1"
_MASQUERADE = "table ip nat { chain out { type nat hook postrouting priority srcnat; oifname uplink masquerade; }; }"


class Network(ABC):
    """A host whose programs reach each other by name or by address, and reach the outside."""

    #: The ordinary user who runs the host's programs, if root does not.
    user: int | None = None

    def __init__(self, lab: Lab, host: Namespace) -> None:
        self.lab, self.host = lab, host
        self._outside = Namespace(lab.procs)
        host.ip(f"link add uplink type veth peer name uplink netns {self._outside.pid}")
        for namespace, address in ((host, UPLINK_ADDRESS), (self._outside, _OUTSIDE_ADDRESS)):
            namespace.ip(f"addr add {address}/24 dev uplink")
            namespace.ip("link set uplink up")
            disable_time_wait(namespace)
        # Without a default route, which real hosts have, the switch would check each UDP connect in Python.
        host.ip(f"route add default via {_OUTSIDE_ADDRESS}")

    def address(self, program: str) -> str:
        """Return the address at which the host's programs reach this one."""
        return _OUTSIDE_ADDRESS if program == OUTSIDE else self._address(program)

    def command(self, program: str, argv: Sequence[str], allowed: str = "") -> list[str]:
        """Return the command line that runs `argv` as this program. `allowed` is its allow list under AppSwitch."""
        return [*self._outside.enter, *argv] if program == OUTSIDE else self._command(program, argv, allowed)

    def _address(self, program: str) -> str:
        return _ADDRESSES[program]

    @abstractmethod
    def _command(self, program: str, argv: Sequence[str], allowed: str) -> list[str]: ...

    def _serve_names(self, cleanup: ExitStack, namespace: Namespace, programs: Sequence[str]) -> None:
        records = {program.removesuffix(f".{names.DOMAIN}"): self.address(program) for program in programs}
        names.serve(self.lab, cleanup, namespace.enter, records)


class Native(Network):
    """All programs share the host's loopback."""

    def __init__(self, lab: Lab, cleanup: ExitStack) -> None:
        super().__init__(lab, Namespace(lab.procs))
        self._serve_names(cleanup, self.host, [*PROGRAMS, OUTSIDE])
        self._enter = [*self.host.enter, *names.resolver(lab, _LOOPBACK)]

    def _address(self, program: str) -> str:
        return _LOOPBACK

    def _command(self, program: str, argv: Sequence[str], allowed: str) -> list[str]:
        return [*self._enter, *argv]


class Trapped(Native):
    """Native loopback under AppSwitch's traps, with a handler that only hands descriptors over."""

    def _command(self, program: str, argv: Sequence[str], allowed: str) -> list[str]:
        return super()._command(program, [*self.lab.floor, *argv], allowed)


class Bridged(Network):
    """Each program has a namespace on a bridge. Only the way to the outside has a firewall rule, which is NAT."""

    def __init__(self, lab: Lab, cleanup: ExitStack) -> None:
        need("nft")
        net = bridge.Bridge(lab.procs, len(PROGRAMS))
        super().__init__(lab, net.host)
        net.route_through_host()
        lab.procs.run([*self.host.enter, "nft", _MASQUERADE])
        self._namespaces = dict(zip(PROGRAMS, net.namespaces, strict=True))
        for namespace in net.namespaces:
            disable_time_wait(namespace)
        self._serve_names(cleanup, self._namespaces[DNS], [*PROGRAMS, OUTSIDE])
        self._resolver = names.resolver(lab, self.address(DNS))

    def _command(self, program: str, argv: Sequence[str], allowed: str) -> list[str]:
        return [*self._namespaces[program].enter, *self._resolver, *argv]


class Switched(Network):
    """The programs run under a switch with its defaults. It forwards other names to the outside."""

    _transport = "auto"
    _generator = "auto"
    _further_options: Sequence[str] = ()

    def __init__(self, lab: Lab, cleanup: ExitStack, user: int | None = None, options: Sequence[str] = ()) -> None:
        super().__init__(lab, Namespace(lab.procs))
        self.user = user
        self._serve_names(cleanup, self._outside, [OUTSIDE])
        enter = [*self.host.enter, *names.resolver(lab, _OUTSIDE_ADDRESS)]
        self.switch = cleanup.enter_context(lab.switch(options=options, enter=enter, user=user))
        #: The switches of all of its hosts.
        self.switches = [self.switch]

    def _switch_of(self, program: str) -> Switch:
        return self.switch

    def _generator_of(self, program: str) -> str:
        return self._generator

    def _command(self, program: str, argv: Sequence[str], allowed: str) -> list[str]:
        options = ["--ip", self.address(program), *(["--egress-allow", allowed] if allowed else [])]
        options += ["--generator", self._generator_of(program), *self._further_options]
        switch = self._switch_of(program)
        variables = [f"{name}={value}" for name, value in switch.env.items()]
        return ["env", *variables, *switch.run(*argv, name=program, transport=self._transport, options=options)]


class Rootless(Switched):
    """The switch and its programs belong to an ordinary user."""

    def __init__(self, lab: Lab, cleanup: ExitStack) -> None:
        super().__init__(lab, cleanup, NOBODY)


class OverUnix(Switched):
    """All programs connect by Unix pairs."""

    _transport = "unix"


class InKernel(Switched):
    """All programs use the kernel generator."""

    _generator = "kernel"


class Cached(Switched):
    """All programs keep their frequent names in /etc/hosts."""

    _further_options = ("--hosts-cache",)


class CachedInKernel(Cached, InKernel):
    """All programs do that, and use the kernel generator."""


def disable_time_wait(namespace: Namespace) -> None:
    """Keep closed connections from using up the ports, which would slow each round more than the one before."""
    namespace.sysctl("net.ipv4.tcp_max_tw_buckets=0")


NETWORKS = {
    NATIVE: Native,
    BRIDGE: Bridged,
    FLOOR: Trapped,
    APPSWITCH: Switched,
    UNIX: OverUnix,
    USER: Rootless,
    KERNEL: InKernel,
    CACHED: Cached,
    CACHED_KERNEL: CachedInKernel,
}
