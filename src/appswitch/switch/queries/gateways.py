"""What listings tell of gateways."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

from appswitch.model import publication
from appswitch.model.address import pack, show
from appswitch.model.gateway import Gateway
from appswitch.model.publication import Publication
from appswitch.model.service import Service
from appswitch.table import gateways
from appswitch.table.store import Table

Row = dict[str, Any]


class Gateways:
    """`own`: this host's member name."""

    def __init__(self, table: Table, own: str | None) -> None:
        self._own = own or ""
        self._gateways = {each.host: each for each in gateways.gateways(table.records, self._own)}
        published = list(gateways.publications(table.records, self._own))
        self._held = {host: publication.holders(each, published) for host, each in self._gateways.items()}
        self._wanted: defaultdict[tuple[str, int, int, int], list[Publication]] = defaultdict(list)
        for each in published:
            self._wanted[each.host, each.program, each.port.inner, each.port.proto].append(each)

    def roles(self, host: str) -> list[str]:
        return self._gateways[host].roles if host in self._gateways else []

    def status(self) -> Row | None:
        """Of this host; None when it is no gateway."""
        here = self._gateways.get(self._own)
        ports = sorted(self._held.get(self._own, ()))
        return here and {"roles": here.roles, "addresses": here.addresses, "ports": ports, "problems": here.problems}

    def of_service(self, row: Service) -> list[Row]:
        """For each gateway that it wants: where it is reached, or why not."""
        found: list[Row] = []
        for wanted in self._wanted.get((row.host or self._own, row.program, row.port, row.proto), ()):
            chosen = sorted(filter(wanted.is_for, self._gateways.values()))
            found += [self._at(gateway, wanted, row) for gateway in chosen]
            there = {name for gateway in chosen for name in (gateway.host, publication.ALL)}
            found += [_row(name, wanted, [], "no such gateway is up") for name in wanted.at if name not in there]
        return found

    def _at(self, gateway: Gateway, wanted: Publication, row: Service) -> Row:
        problem = publication.obstacle(wanted, gateway, self._held[gateway.host])
        problem = problem or gateway.problems.get(wanted.port.name)
        opened = list(filter(wanted.port.opens_at, gateway.addresses))
        if not problem and gateway.addresses and not opened:
            problem = "UDP is not published on loopback: give --gateway another address"
        served = [at for at in opened if publication.instances([wanted], [row], self._own, v4=":" not in at)]
        if not problem and not served:
            problem = f"no client of the gateway can reach {show(row.bound, row.port)}"
        return _row(gateway.host, wanted, [] if problem else served, problem)


def _row(host: str, wanted: Publication, addresses: list[str], problem: str | None) -> Row:
    port = wanted.port.outer
    return {"host": host, "port": port, "addresses": [show(pack(at), port) for at in addresses], "problem": problem}
