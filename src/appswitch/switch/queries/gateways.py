"""Provides the gateway fields of `status`, `members` and `services`.

A gateway is a host that carries traffic between the cluster and the outside. A `Publication` is a program's request
that gateways (those named in `at`) open a port (`outer`) for one of its services (at port `inner`).
"""

from collections import defaultdict

from appswitch.model.address import pack, show
from appswitch.model.cluster.gateway import Gateway
from appswitch.model.options import publication
from appswitch.model.options.publication import Publication
from appswitch.model.service import Service
from appswitch.switch.queries.view import Row
from appswitch.table.cluster import gateways
from appswitch.table.store import Table


class GatewayListing:
    """A snapshot of the cluster's gateways and publications. `own_host` is this host's name in the cluster."""

    def __init__(self, table: Table, own_host: str | None) -> None:
        self._own_host = own_host or ""
        self._gateways = {gateway.host: gateway for gateway in gateways.gateways(table.records, self._own_host)}
        published = list(gateways.publications(table.records, self._own_host))
        self._port_holders = {host: publication.holders(gateway, published) for host, gateway in self._gateways.items()}
        #: By host, program, inner port and protocol.
        self._publications: defaultdict[tuple[str, int, int, int], list[Publication]] = defaultdict(list)
        for request in published:
            self._publications[request.host, request.program, request.port.inner, request.port.proto].append(request)

    def roles(self, host: str) -> list[str]:
        return self._gateways[host].roles if host in self._gateways else []

    def status(self) -> Row | None:
        """Return the state of this host's gateway, or None if this host is not one."""
        if (local := self._gateways.get(self._own_host)) is None:
            return None
        ports = sorted(self._port_holders[self._own_host])
        return {"roles": local.roles, "addresses": local.addresses, "ports": ports, "problems": local.problems}

    def rows_for_service(self, service: Service) -> list[Row]:
        """Return a row for each gateway that should publish the service: its addresses there, or why there are none."""
        rows: list[Row] = []
        key = service.host or self._own_host, service.program, service.port, service.proto
        for requested in self._publications.get(key, ()):
            matching = sorted(filter(requested.is_for, self._gateways.values()))
            rows += [self._row_for_gateway(gateway, requested, service) for gateway in matching]
            available = {name for gateway in matching for name in (gateway.host, publication.ALL)}
            rows += [
                _row(name, requested, [], "no such gateway is up") for name in requested.at if name not in available
            ]
        return rows

    def _row_for_gateway(self, gateway: Gateway, requested: Publication, service: Service) -> Row:
        problem = publication.refusal_reason(requested, gateway, self._port_holders[gateway.host])
        problem = problem or gateway.problems.get(requested.port.name)
        opened = list(filter(requested.port.opens_at, gateway.addresses))
        if not problem and gateway.addresses and not opened:
            problem = "UDP is not published on loopback: give --gateway another address"
        served = [
            address
            for address in opened
            if publication.instances([requested], [service], self._own_host, v4=":" not in address)
        ]
        if not problem and not served:
            problem = f"no client of the gateway can reach {show(service.bound, service.port)}"
        return _row(gateway.host, requested, [] if problem else served, problem)


def _row(host: str, requested: Publication, addresses: list[str], problem: str | None) -> Row:
    port = requested.port.outer
    return {
        "host": host,
        "port": port,
        "addresses": [show(pack(address), port) for address in addresses],
        "problem": problem,
    }
