"""The routed approach: each application has a namespace and an address, to which the other hosts have a route."""

from support.hosts import Host

from .approach import CLIENTS, Application, Approach, Place
from .container import Container
from .testbed import Testbed


class Routed(Approach):
    def __init__(self, bed: Testbed) -> None:
        super().__init__(bed)
        for host in bed.hosts:
            host.namespace.sysctl("net/ipv4/ip_forward", 1)
        for server in bed.servers:
            for client in CLIENTS:
                bed.ip(server, f"route add {_address(client)} via {bed.client.address}")

    def endpoint(self, service: Application) -> str:
        return f"{_address(service)}:{self.port}"

    def prepare(self, application: Application, host: Host) -> Place:
        return Place.inside(application, host, Container(self.bed, host, _address(application)))

    def publish(self, place: Place, previous: Place | None) -> None:
        self.bed.ip(self.bed.client, f"route replace {_address(place.application)} via {place.host.address}")


def _address(application: Application) -> str:
    return f"10.80.0.{application.number}"
