"""The NAT approach, with nftables: namespaces with host-local addresses and published ports, as in Docker.

The clients' host translates a service's fixed address to the port that the service's host has published.
"""

from support.hosts import Host

from .approach import Application, Approach, Place
from .container import Container
from .testbed import Testbed

_RULES = """
table ip nat {
    map targets { type ipv4_addr . inet_service : ipv4_addr . inet_service; }
    chain prerouting {
        type nat hook prerouting priority dstnat;
        dnat ip to ip daddr . tcp dport map @targets
    }
    chain postrouting {
        type nat hook postrouting priority srcnat;
        ip saddr 172.17.0.0/24 oifname "eth0" masquerade
    }
}
"""


class Nat(Approach):
    tools = ("nft", "conntrack")

    def __init__(self, bed: Testbed) -> None:
        super().__init__(bed)
        for host in bed.hosts:
            host.namespace.sysctl("net/ipv4/ip_forward", 1)
            bed.run(host, "nft", _RULES)

    def endpoint(self, service: Application) -> str:
        return f"{_service_address(service)}:{self.port}"

    def prepare(self, application: Application, host: Host) -> Place:
        container = Container(self.bed, host, f"172.17.0.{application.number}")
        place = Place.inside(application, host, container)
        if host is not self.bed.client:
            self.bed.run(host, "nft", _add(_published(place), f"{container.address} . {self.port}"))
        return place

    def publish(self, place: Place, previous: Place | None) -> None:
        client, address = self.bed.client, _service_address(place.application)
        key = f"{address} . {self.port}"
        # One transaction, so that no packet finds the map empty.
        self.bed.run(client, "nft", (_delete(key) if previous else "") + _add(key, _published(place)))
        if previous:
            self.bed.run(client, "conntrack", "--delete", "--orig-dst", address, "--reply-src", previous.host.address)

    def release(self, place: Place) -> None:
        self.bed.run(place.host, "nft", _delete(_published(place)))
        super().release(place)


def _service_address(service: Application) -> str:
    return f"10.82.0.{service.number}"


def _published(place: Place) -> str:
    return f"{place.host.address} . {8000 + place.application.number}"


def _add(key: str, target: str) -> str:
    return f"add element ip nat targets {{ {key} : {target} }};"


def _delete(key: str) -> str:
    return f"delete element ip nat targets {{ {key} }};"
