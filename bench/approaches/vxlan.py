"""The overlay approach: a namespace for each application, on one Ethernet segment that VXLAN extends across hosts."""

from support.hosts import Host

from .approach import Application, Approach, Place
from .container import Container
from .testbed import Testbed

_BRIDGE = "overlay0"
_MTU = 1450  # the hosts' 1500, less the encapsulation


class Vxlan(Approach):
    tools = ("arping", "bridge")

    def __init__(self, bed: Testbed) -> None:
        super().__init__(bed)
        for host in bed.hosts:
            bed.ip(host, f"link add {_BRIDGE} up type bridge")
            tunnel = f"id 42 dstport 4789 local {host.address} dev eth0"
            bed.ip(host, f"link add vxlan0 up mtu {_MTU} master {_BRIDGE} type vxlan {tunnel}")
            # Flood broadcasts to every other host; unicast destinations are learned.
            for other in bed.hosts:
                if other is not host:
                    bed.run(host, *f"bridge fdb append 00:00:00:00:00:00 dev vxlan0 dst {other.address}".split())

    def endpoint(self, service: Application) -> str:
        return f"{_address(service)}:{self.port}"

    def prepare(self, application: Application, host: Host) -> Place:
        container = Container(self.bed, host, _address(application), bridge=_BRIDGE, mtu=_MTU)
        return Place.inside(application, host, container)

    def publish(self, place: Place, previous: Place | None) -> None:
        """Send a gratuitous ARP, which updates the clients' caches and the bridges on the path."""
        self.bed.run(place.host, *place.prefix, "arping", "-U", "-c1", "-Ieth0", _address(place.application))


def _address(application: Application) -> str:
    return f"10.81.0.{application.number}"
